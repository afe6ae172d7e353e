"""Recognize a message whose sender has hidden its arguments with ``argsrepr`` or ``kwargsrepr``."""

from __future__ import annotations

from typing import Any, Final

REPRS: Final = ("argsrepr", "kwargsrepr")


def has_own_reprs(task: Any) -> bool:
    """Return whether a task's current message has other reprs than Celery would give it."""
    request, amqp = task.request, task.app.amqp
    defaults = [
        amqp.as_task_v2(request.id, task.name, kind(request.args or ()), request.kwargs).headers
        for kind in (tuple, list)  # The serializer may have changed the type.
    ]
    return any(
        request.get(option) not in (None, *(headers[option] for headers in defaults))
        for option in REPRS
    )
