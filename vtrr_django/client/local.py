"""The queue of this Django project that a ``Liteworks`` without a ``base_url`` is about."""

from __future__ import annotations

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from vtrr_django import conf
from vtrr_django.domain.values import Duration, check_queue_name
from vtrr_django.exceptions import ConfigurationError, ValidationError
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import get_queue


def local_queue(name: str, lease_seconds: Duration, completed_retention: int | None) -> Queue:
    """Return the queue that settings declare by that name, or else one with these arguments.

    It imports nothing that settings name, so it is safe at import time.

    Raises:
        ConfigurationError: an argument is wrong, or there are no settings.
    """
    try:
        check_queue_name(name, "queue")
        given = getattr(settings, "VTRR", {})
    except ValidationError as error:
        raise ConfigurationError(str(error)) from error
    except ImproperlyConfigured as error:
        raise ConfigurationError(
            "Django settings are not configured. Set DJANGO_SETTINGS_MODULE to use a local queue, "
            "or pass base_url to connect to vtrr_serve."
        ) from error
    if name in conf.queue_names(given):
        return get_queue(name)
    said = {"LEASE_SECONDS": lease_seconds, "COMPLETED_RETENTION": completed_retention}
    # What settings say of all queues counts for this one too.
    common = {key: given[key] for key in conf.COMMON if key in given}
    return Queue(name, conf.parse({**common, "QUEUES": {name: said}}).queues[name])
