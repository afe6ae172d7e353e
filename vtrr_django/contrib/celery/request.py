"""How the worker's main process handles triggers."""

from __future__ import annotations

from typing import Any

from billiard.einfo import ExceptionWithTraceback
from billiard.exceptions import Terminated, WorkerLostError
from celery.app.task import Context
from celery.worker.request import Request

from vtrr_django.contrib.celery.broker import KIND, RETRIED, TRIGGER
from vtrr_django.contrib.celery.calls import is_call

_KEPT_FIELDS = {*vars(Context), "lang", "task", "argsrepr", "kwargsrepr", "compression"}
_KEPT_FIELDS -= {"headers", "stamped_headers", "stamps"}


class TriggerRequest(Request):  # type: ignore[misc]
    """Removes the sender's context from a trigger, and replaces it if its process is killed."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        request = self.request_dict
        if is_call(self.task, request) or RETRIED in self.kwargs:
            return  # This message belongs to one job, and so does its context.
        # Logging and tracing libraries restore the sender's context from custom headers before
        # the task starts. A trigger can run any tenant's job, so that context would be wrong.
        for name in request.keys() - _KEPT_FIELDS:
            del request[name]
        request.update({KIND: TRIGGER, "root_id": self.id, "parent_id": None})

    def on_timeout(self, soft: bool, timeout: float) -> None:
        """Replace a trigger that Celery killed at its hard time limit."""
        super().on_timeout(soft, timeout)
        if not soft:
            self._replace()

    def on_failure(self, exc_info: Any, *args: Any, **kwargs: Any) -> Any:
        """Replace a trigger whose process was lost or terminated."""
        result = super().on_failure(exc_info, *args, **kwargs)
        exc = exc_info.exception
        if isinstance(exc, ExceptionWithTraceback):
            exc = exc.exc
        if isinstance(exc, (Terminated, WorkerLostError)):
            self._replace()
        return result

    def _replace(self) -> None:
        # dispatch() counts first, because the broker may also redeliver an acks_late trigger.
        dispatcher = self.task.vtrr_queue.dispatcher
        if dispatcher is not None:
            dispatcher.dispatch(1)
            dispatcher.send_after_crash()
