"""A published import path for custom engines."""

from vtrr_django.domain.leasing.released import *  # noqa: F403
