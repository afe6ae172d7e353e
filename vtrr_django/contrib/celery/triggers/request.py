"""How the worker's main process handles triggers."""

from __future__ import annotations

from typing import Any, Final

from billiard.exceptions import Terminated, WorkerLostError
from celery.app.task import Context
from celery.worker.request import Request

from vtrr_django.contrib.celery.broker import CRASHED, KIND, RETRIED, TRIGGER, WAKEUP
from vtrr_django.contrib.celery.internals import exception_of, skip_timers
from vtrr_django.contrib.celery.triggers.calls import is_call
from vtrr_django.contrib.celery.triggers.crashes import KILL_SECONDS, token_prefix
from vtrr_django.schedules.beat_tasks import shared_trigger

NO_LIMIT: Final = 10**9
"""A time limit that is never reached. None would select the worker's default."""

_KEPT_FIELDS = {*vars(Context), "lang", "task", "argsrepr", "kwargsrepr", "compression"}
_KEPT_FIELDS |= {WAKEUP, CRASHED}
_KEPT_FIELDS -= {"headers", "stamped_headers", "stamps"}


class TriggerRequest(Request):  # type: ignore[misc]
    """Removes the sender's context from a trigger, and replaces it if its process is killed."""

    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        """Redirect a trigger that names one of several tasks. Its sender may know no others."""
        task = kwargs.get("task")
        if cls is not SharedRequest and task is not None:
            if task.is_shared_trigger:
                return SharedRequest(*args, **kwargs)
            if task.shares_queue and _is_trigger(request := Request(*args, **kwargs)):
                task = task.app.tasks[shared_trigger(task.vtrr_queue.name)]
                headers = {**request.request_dict, "task": task.name, "shadow": None}
                return SharedRequest(*args, **{**kwargs, "task": task, "headers": headers})
        return super().__new__(cls)

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        request = self.request_dict
        if not _is_trigger(self):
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
        if isinstance(exception_of(exc_info), (Terminated, WorkerLostError)):
            self._replace()
        return result

    def _replace(self) -> None:
        # dispatch() counts first, because the broker may also redeliver an acks_late trigger.
        dispatcher = self.task.vtrr_queue.dispatcher
        if dispatcher is not None:
            dispatcher.dispatch(1)
            dispatcher.send_after_crash()
            if self.task.vtrr_queue.config.limit is not None:
                dispatcher.send_later(KILL_SECONDS, crashed=token_prefix(self.id, self.worker_pid))


class SharedRequest(TriggerRequest):
    """A trigger that can run any task's job, so Celery must not apply any time limit to it."""

    def execute_using_pool(self, pool: Any, **kwargs: Any) -> Any:
        self.time_limits = (NO_LIMIT, NO_LIMIT)
        result = super().execute_using_pool(pool, **kwargs)
        skip_timers(result)
        return result


def _is_trigger(request: Any) -> bool:
    return not (is_call(request.task, request.request_dict) or RETRIED in request.kwargs)
