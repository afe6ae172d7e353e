"""The naive datetimes of a project that has ``USE_TZ = False``."""

from __future__ import annotations

from datetime import datetime

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone

from vtrr_django.domain.values import is_nat


def assume_time_zone(value: datetime) -> datetime:
    """Without ``USE_TZ``, put a naive datetime in ``TIME_ZONE``. Return any other one unchanged.

    That is the zone of ``timezone.now()`` there, even if a request has activated another.
    """
    if is_nat(value) or timezone.is_aware(value):
        return value
    try:
        if settings.USE_TZ:
            return value
    except ImproperlyConfigured:  # A client of the HTTP API may have no settings.
        return value
    return timezone.make_aware(value, timezone.get_default_timezone())
