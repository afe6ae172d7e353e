"""Notes about tenant keys that seem to be mistyped."""

from __future__ import annotations

from django.utils.translation import gettext

from vtrr_django.admin.markup import spoken
from vtrr_django.queues.overview import TROUBLE
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.tenant_lookup import check_tenant


def did_you_mean(key: str | None) -> str:
    """Return a sentence that suggests a key, or "" for None."""
    return "" if key is None else gettext("Did you mean “%(key)s”?") % {"key": spoken(key)}


def unknown_tenant_notes(queue: Queue, key: str) -> list[str]:
    """Return a warning if the queue doesn't know the tenant."""
    try:
        unknown = check_tenant(queue, key)
    except TROUBLE as error:
        return [gettext("Could not look up the tenant. %(error)s") % {"error": error}]
    if unknown is None:
        return []
    warning = gettext("Tenant “%(key)s” is unknown. It has no jobs in this queue.")
    return [f"{warning % {'key': spoken(key)}} {did_you_mean(unknown.suggestion)}".rstrip()]
