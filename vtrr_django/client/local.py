"""The local queue of a ``Liteworks`` without a ``base_url``. Remote clients never import this."""

from __future__ import annotations

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from vtrr_django import conf
from vtrr_django.domain.values import Duration, check_queue_name
from vtrr_django.exceptions import ConfigurationError, ValidationError
from vtrr_django.queues.queue import Queue, get_queue

_INHERITED = (
    *("COST", "ENQUEUE_ON_COMMIT", "MAX_PAYLOAD_BYTES", "MAX_RESULT_BYTES"),
    *("RESULT_TTL", "BATCH_TTL", "HISTORY_TTL"),
)
"""The defaults that also apply to a queue outside the settings, which only its own worker runs."""


def local_queue(name: str, lease_seconds: Duration, completed_retention: int | None) -> Queue:
    """Return the configured queue of this name, or create one with these arguments.

    This is safe at import time, because it doesn't import any dotted paths from the settings.
    """
    try:
        check_queue_name(name, "queue")
        setting = getattr(settings, "VTRR", {})
    except ValidationError as error:
        raise ConfigurationError(str(error)) from error
    except ImproperlyConfigured as error:
        raise ConfigurationError(
            "Django settings are not configured. Set DJANGO_SETTINGS_MODULE to use a local queue, "
            "or pass base_url to connect to vtrr_serve."
        ) from error
    if name in conf.queue_names(setting):
        return get_queue(name)
    options = {"LEASE_SECONDS": lease_seconds, "COMPLETED_RETENTION": completed_retention}
    common = {key: setting[key] for key in _INHERITED if key in setting}
    return Queue(name, conf.parse({**common, "QUEUES": {name: options}}).queues[name])
