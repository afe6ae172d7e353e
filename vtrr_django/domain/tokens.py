"""A published import path for custom engines."""

from vtrr_django.domain.leasing.released import *  # noqa: F403
from vtrr_django.domain.leasing.request import new_prefix  # noqa: F401
