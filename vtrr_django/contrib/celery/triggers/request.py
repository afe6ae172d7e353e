"""How the worker's main process handles triggers."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from billiard.exceptions import Terminated, WorkerLostError
from celery import signals
from celery.app.task import Context
from celery.worker.request import Request
from kombu.asynchronous import get_event_loop

from vtrr_django.contrib.celery.broker import CRASHED, KIND, RETRIED, TRIGGER, WAKEUP
from vtrr_django.contrib.celery.fair.isolation import is_isolated
from vtrr_django.contrib.celery.internals import (
    exception_of,
    intercept_execution,
    other_receivers,
    rename_request,
    skip_timers,
    waiting_requests,
)
from vtrr_django.contrib.celery.pool import get_time_limits, has_processes, replaces_processes
from vtrr_django.contrib.celery.triggers import drain, ledger
from vtrr_django.contrib.celery.triggers.calls import is_call
from vtrr_django.contrib.celery.triggers.crashes import KILL_SECONDS, token_prefix
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.schedules.beat_tasks import shared_trigger
from vtrr_django.worker.prefetch_size import PREFETCH_SECONDS

NO_LIMIT: Final = 10**9
"""A time limit that is never reached. None would select the worker's default."""

DRAIN_SECONDS: Final = 0.05
"""How long a trigger keeps leasing jobs by default. A new message can wait for about two drains."""

LATEST_START: Final = DRAIN_SECONDS + PREFETCH_SECONDS
"""When the last job of such a drain starts, at the latest."""

_KEPT_FIELDS = {*vars(Context), "lang", "task", "argsrepr", "kwargsrepr", "compression"}
_KEPT_FIELDS |= {WAKEUP, CRASHED}
_KEPT_FIELDS -= {"headers", "stamped_headers", "stamps"}


class TriggerRequest(Request):  # type: ignore[misc]
    """Removes the sender's context from a trigger, and replaces it if its process is killed.

    Attributes:
        trigger_id: The message's id. Once a drain has reached another job, ``id`` is that job's.
        is_custom: Whether the class also has the project's own ``Request`` as a base.
        follows_other: Whether the worker's previous message was not a trigger of the same queue.
    """

    is_custom = follows_other = False
    _drains = False
    _hard_limit: float | None = None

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
        self.trigger_id: str = self.id
        self.is_trigger = _is_trigger(self)
        if not self.is_trigger:
            return  # This message belongs to one job, and so does its context.
        request_proxy: Any = weakref.proxy(self)
        intercept_execution(self, partial(TriggerRequest._submit, request_proxy))
        # Logging and tracing libraries restore the sender's context from custom headers before
        # the task starts. A trigger can run any tenant's job, so that context would be wrong.
        for name in request.keys() - _KEPT_FIELDS:
            del request[name]
        request.update({KIND: TRIGGER, "root_id": self.id, "parent_id": None})

    def _submit(self, pool: Any, tracer: Callable[..., object], **options: Any) -> Any:
        """Pass the trigger to the pool, and decide how long it drains and who enforces limits."""
        given = self.task.vtrr_queue.declared_config.options.get("DRAIN_SECONDS")
        seconds = DRAIN_SECONDS if given is None and self._can_drain_unnoticed(pool) else given
        if has_no_timers := self.task.is_shared_trigger or given:
            options.update(timeout=NO_LIMIT, soft_timeout=NO_LIMIT)
        elif seconds and (limit := options["timeout"] or get_time_limits(self.task)[0]):
            self._hard_limit, options["timeout"] = limit, limit + LATEST_START
        self._drains = bool(seconds) and has_processes(pool)
        result = pool.apply_async(
            partial(drain.run, tracer, seconds) if seconds else tracer, **options
        )
        if has_no_timers:
            skip_timers(result)
        return result

    def _can_drain_unnoticed(self, pool: Any) -> bool:
        """Return whether only the jobs' speed would show that they share a trigger."""
        if self._is_observed() or self.task.rate_limit or replaces_processes(pool):
            return False
        if pool.is_green or is_isolated(pool):  # Each message gets its own context.
            return False
        if has_processes(pool) and get_event_loop() is not None:
            # With a prefetch multiplier of 1, another queue's backlog only shows by taking turns.
            queues = set(map(_triggered_queue, waiting_requests()))
            return not self.follows_other and queues <= {self.task.vtrr_queue}
        return len(self.app.amqp.queues.consume_from) == 1  # Other messages could wait unseen.

    def _is_observed(self) -> bool:
        """Return whether this process reports each message, to Flower or to the project's code."""
        events = self.eventer
        sends_events = events and events.enabled and (not events.groups or "task" in events.groups)
        return bool(sends_events or self.is_custom or other_receivers(signals.task_received))

    def on_accepted(self, pid: int, time_accepted: float) -> None:
        """Let ``inspect`` and ``revoke()`` find a long job at the end of a drain."""
        super().on_accepted(pid, time_accepted)
        if self._drains and (loop := get_event_loop()) is not None:
            loop.call_later(2 * LATEST_START, self._follow_drain)

    def _follow_drain(self) -> None:
        if entry := ledger.find(token_prefix(self.trigger_id, self.worker_pid)):
            rename_request(self, entry.request_id)

    def on_timeout(self, soft: bool, timeout: float) -> None:
        """Replace a trigger that Celery killed at its hard time limit."""
        self._follow_drain()
        super().on_timeout(soft, timeout if soft else self._hard_limit or timeout)
        if not soft:
            self._replace()

    def on_failure(self, exc_info: Any, *args: Any, **kwargs: Any) -> Any:
        """Replace a trigger whose process was lost or terminated."""
        if is_lost := isinstance(exception_of(exc_info), (Terminated, WorkerLostError)):
            self._follow_drain()
        result = super().on_failure(exc_info, *args, **kwargs)
        if is_lost:
            self._replace()
        return result

    def _replace(self) -> None:
        # dispatch() counts first, because the broker may also redeliver an acks_late trigger.
        dispatcher = self.task.vtrr_queue.dispatcher
        if dispatcher is not None:
            dispatcher.dispatch(1)
            dispatcher.send_after_crash()
            if self.task.vtrr_queue.config.limit is not None:
                prefix = token_prefix(self.trigger_id, self.worker_pid)
                dispatcher.send_later(KILL_SECONDS, crashed=prefix)


class SharedRequest(TriggerRequest):
    """A trigger that can run any task's job, so no task's own ``Request`` class applies to it."""


def _triggered_queue(request: Any) -> Queue | None:
    is_trigger = isinstance(request, TriggerRequest) and request.is_trigger
    return request.task.vtrr_queue if is_trigger else None


_previous_queue: Queue | None = None


def _on_received(request: Any, **kwargs: Any) -> None:
    global _previous_queue  # noqa: PLW0603 - a process has one worker
    if (queue := _triggered_queue(request)) is not None:
        request.follows_other = queue is not _previous_queue
    _previous_queue = queue


signals.task_received.connect(_on_received, weak=False)


def _is_trigger(request: Any) -> bool:
    return not (is_call(request.task, request.request_dict) or RETRIED in request.kwargs)
