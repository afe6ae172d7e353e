"""A published import path for custom engines."""

from vtrr_django.domain.leasing.steps_turns import *  # noqa: F403
