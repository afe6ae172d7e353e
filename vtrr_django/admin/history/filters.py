"""The sidebar filters. They only list choices, and ``Selection`` applies them."""

from __future__ import annotations

from typing import Any, Final

from django.contrib.admin import SimpleListFilter
from django.http import HttpRequest
from django.utils.translation import gettext, gettext_lazy

from vtrr_django.admin import markup
from vtrr_django.queues.declared import declared_queues

MAX_CHOICES: Final = 100


class _Filter(SimpleListFilter):
    """A filter that is hidden unless it has choices or a value."""

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, str]]:
        self.changelist = request.vtrr_changelist  # type: ignore[attr-defined]
        values = sorted(self.changelist.filter_choices.get(self.parameter_name, ()))[:MAX_CHOICES]
        if self.value() not in (None, *values):
            values.insert(0, self.value())
        return [(value, self.label(value)) for value in values]

    def label(self, value: str) -> str:
        return markup.escape_invisible(markup.truncate_middle(value)) or markup.NO_KEY

    def queryset(self, request: HttpRequest, queryset: Any) -> Any:
        return queryset


class QueueFilter(_Filter):
    """Filter by queue, including queues that are no longer configured."""

    title = gettext_lazy("queue")
    parameter_name = "queue"

    def label(self, value: str) -> str:
        if value in declared_queues():
            return super().label(value)
        return gettext("%(queue)s (not configured)") % {"queue": super().label(value)}


class TaskFilter(_Filter):
    """Filter by a registered or recent task."""

    title = gettext_lazy("task")
    parameter_name = "task"


class ErrorClassFilter(_Filter):
    """Filter by a recent error class."""

    title = gettext_lazy("error class")
    parameter_name = "error_class"


class MessageFilter(_Filter):
    """Filter by the part of an error's message that another page linked to."""

    title = gettext_lazy("error message")
    parameter_name = "message"


class TenantFilter(_Filter):
    """Filter by the tenant that another page linked to."""

    title = gettext_lazy("tenant")
    parameter_name = "partition"

    def label(self, value: str) -> str:
        return str(self.changelist.tenant_names.text(value))


class ParentFilter(_Filter):
    """Filter by the parent job in the URL."""

    title = gettext_lazy("parent job")
    parameter_name = "parent"
