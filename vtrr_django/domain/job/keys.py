"""A published import path for custom engines."""

from vtrr_django.domain.job.unique_keys import *  # noqa: F403
