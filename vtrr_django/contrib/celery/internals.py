"""Every use of Celery's, billiard's and kombu's private interfaces.

These have no public equivalent. They were checked against Celery 5.4 and 5.7.
"""

from __future__ import annotations

import inspect
import logging
import re
import weakref
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import cache, partial
from types import SimpleNamespace
from typing import Any, cast

import celery
from billiard import common
from billiard.einfo import ExceptionWithTraceback
from billiard.process import current_process
from celery import Task, _state
from celery.app import trace
from celery.utils.dispatch import Signal
from celery.worker import state
from celery.worker.request import Request
from kombu.transport import virtual

NEWEST_TESTED = (5, 7)
"""A worker warns about a newer Celery, and CI fails if it has installed an older one."""

_CONTINUING_FUNCTIONS = frozenset(
    ("retry", "replace", "_call_task_errbacks", "on_chord_part_return", "unlock_chord")
)


@cache
def warn_if_untested() -> None:
    """Log a warning if this Celery's private interfaces may have changed."""
    if tuple(map(int, re.findall(r"\d+", celery.__version__)[:2])) > NEWEST_TESTED:
        logging.getLogger("vtrr_django.celery").warning(
            "Celery %s is newer than %d.%d, the newest version with which vtrr-django was tested. "
            "It uses Celery's private interfaces, so upgrade vtrr-django or pin Celery.",
            celery.__version__,
            *NEWEST_TESTED,
        )


def current_app() -> Any:
    """Return the current app itself, rather than a proxy."""
    return _state.get_current_app()


def on_every_app(callback: Callable[[Any], None]) -> None:
    """Call ``callback`` for each finalized app now, and for other apps when they are finalized."""
    _state.connect_on_app_finalize(callback)  # Celery keeps these in a set.
    for app in _state._get_active_apps():
        if app.finalized:
            callback(app)


def is_fallback_app(app: Any) -> bool:
    """Return whether Celery created the app because the project has not loaded one."""
    return app.main == "default" and app._config_source is None


def reset_call_guard(request: Any) -> None:
    """Let ``Task.__call__`` reuse the current request, which Celery allows once per message."""
    request._protected = 0


@contextmanager
def as_current_task(task: Any, request: Any) -> Iterator[None]:
    """Set ``celery.current_task`` and its ``request``, as Celery does while it runs a task."""
    _state.push_current_task(task)
    task.request_stack.push(request)
    try:
        yield
    finally:
        task.request_stack.pop()
        _state.pop_current_task()


def send_for(signal: Any, sender: Any, **details: Any) -> None:
    """Call the receivers that have this ``sender``. Celery calls the others for the trigger."""
    if receivers := [(key, one) for key, one in signal.receivers if key[1] == id(sender)]:
        filtered = Signal(name=signal.name)
        filtered.receivers = receivers
        filtered.send(sender, **details)


def other_receivers(*signals: Any) -> bool:
    """Return whether any of these signals has a receiver that is neither Celery's nor ours."""
    for signal in signals:
        for _, stored in signal.receivers:
            receiver = stored() if isinstance(stored, weakref.ref) else stored
            module = getattr(receiver, "__module__", None) or ""
            if receiver is not None and not module.startswith(("celery.", "vtrr_django.")):
                return True
    return False


def skip_timers(result: Any) -> None:
    """Keep a prefork pool from starting a message's timers, which it stores until they are due."""
    if hasattr(result, "_on_timeout_set"):
        result._on_timeout_set = None


def is_redis_channel(channel: Any) -> bool:
    """Return whether a kombu channel stores messages in Redis lists."""
    return hasattr(channel, "_q_for_pri")


def priority_list(channel: Any, celery_queue: str, priority: int) -> str:
    """Return the name of the Redis list for messages of one priority."""
    return str(channel._q_for_pri(celery_queue, priority))


def skip_queues(channel: Any, names: Container[str]) -> None:
    """Keep a Redis channel from polling a queue while it is in ``names``."""
    cycle = channel._queue_cycle
    consume = partial(type(cycle).consume, cycle)
    cycle.consume = lambda count: [name for name in consume(count) if name not in names]


def return_to_broker(channel: Any, request: Any) -> None:
    """Put a message back at the front of its Redis list. Rejecting it would put it last."""
    forget_request(request)
    if channel.ack_emulation:
        virtual.QoS.ack(channel.qos, tag := request.message.delivery_tag)
        channel.qos.restore_by_tag(tag)
    else:
        request.message.requeue()


def separate_sqs_clients(connection: Any) -> None:
    """Keep older versions of kombu from sharing a predefined queue's client between connections."""
    transport = type(connection.transport)
    if isinstance(getattr(transport.Channel, "_predefined_queue_clients", None), dict):
        channel = type("Channel", (transport.Channel,), {"_predefined_queue_clients": {}})
        connection.transport_cls = type("Transport", (transport,), {"Channel": channel})
        connection._transport = None


def broadcast(
    app: Any, producer: Any, command: str, arguments: dict[str, Any], **options: Any
) -> None:
    """Send a remote control command. Celery would use the app's pool, and retry forever."""
    mailbox = app.control.mailbox(producer.connection)  # This is a copy.
    publisher = SimpleNamespace(publish=partial(producer.publish, **options))
    mailbox.producer_or_acquire = lambda *args: nullcontext(publisher)
    mailbox.abcast(command, arguments)


def before_cold_shutdown(worker: Any, callback: Callable[[], object]) -> None:
    """Call ``callback`` when a soft or cold shutdown begins.

    Since 5.5, Celery only sends ``worker_shutting_down`` after it has ended the running tasks.
    """
    if (wait := getattr(worker, "wait_for_soft_shutdown", None)) is None:
        return

    def announce_and_wait() -> None:
        callback()
        wait()

    worker.wait_for_soft_shutdown = announce_and_wait


def is_terminating() -> bool:
    """Return whether a signal has made this pool process raise SystemExit."""
    return bool(common._should_have_exited[0])


def exception_of(info: Any) -> BaseException:
    """Return the exception in a pool's ``ExceptionInfo``."""
    exc = info.exception
    return cast("BaseException", exc.exc if isinstance(exc, ExceptionWithTraceback) else exc)


def message_handler(consumer: Any) -> Callable[[Any], object]:
    """Return the function to which a worker passes each message from its broker."""
    return cast("Callable[[Any], object]", consumer.create_task_handler())


def pool_size(consumer: Any) -> int:
    """Return how many tasks a worker can run at once. An autoscaled pool grows when it is full."""
    pool = consumer.pool
    size = pool.limit if pool.is_green else pool.num_processes
    return int(max(size or 1, consumer.controller.max_concurrency or 0))


def intercept_requests(consumer: Any, gate: Callable[[Callable[[Any], Any], Any], object]) -> None:
    """Call ``gate(submit, request)`` when a request's ETA and rate limit allow it to run."""
    consumer.on_task_request = partial(gate, consumer.on_task_request)


def intercept_execution(request: Any, submit: Callable[..., Any]) -> None:
    """Make a request call ``submit(pool, tracer, args=..., **options)``, not ``pool.apply_async``.

    The options include ``callback``, ``accept_callback``, ``error_callback`` and
    ``timeout_callback``. The tracer runs the task, and its first argument is the task's name.
    """
    reference = weakref.ref(request)  # A cycle would keep large messages in memory.

    def execute(pool: Any, **kwargs: Any) -> Any:
        proxy = SimpleNamespace(apply_async=partial(submit, pool))
        return Request.execute_using_pool(reference(), proxy, **kwargs)

    request.execute_using_pool = execute


def keep_in_pool(result: Any) -> bool:
    """Return whether a pool will report a task's end, although the worker has stopped consuming.

    An event loop's prefork pool drops the tasks that it hasn't sent to a process. It can also
    forget those that it has sent, which this undoes.
    """
    if not hasattr(result, "_payload"):
        return True
    process = result._write_to
    if process is None:
        result.discard()
    elif process._is_alive():
        result._cache[result._job] = result
    return result._job in result._cache


def watch_requeue(request: Any, callback: Callable[[], object]) -> None:
    """Call ``callback`` instead of asking the broker to deliver a request's message again."""

    def on_reject(logger: Any, errors: Any, requeue: bool) -> None:
        if requeue:
            callback()

    request._on_reject = on_reject


def send_acknowledgements(consumer: Any) -> None:
    """Send what a worker without an event loop has deferred. Celery 5.4 drops it at shutdown."""
    consumer.perform_pending_operations()


def ignore_eta(request: Any) -> None:
    """Keep the worker from holding a request that it has just received until its ETA."""
    request._eta = None


def active_requests() -> list[Any]:
    """Return the requests that this worker's pool is running."""
    return list(state.active_requests)


def waiting_requests() -> list[Any]:
    """Return the requests that wait for a free process. Only call this in the event loop."""
    return [request for request in state.reserved_requests if request not in state.active_requests]


def rename_request(request: Any, request_id: str) -> None:
    """Make the worker report and revoke a running request under another id."""
    if state.requests.pop(request.id, None) is not None:
        state.requests[request_id] = request
    request.id = request_id
    request.request_dict.update(id=request_id, root_id=request_id, correlation_id=request_id)


def forget_request(request: Any) -> None:
    """Remove a request from the worker's lists of reserved and active tasks."""
    state.task_ready(request)


def store_failure(request: Any, exc: BaseException) -> None:
    """Fail a task's result and its chord, and call its errbacks."""
    backend = request.task.backend
    backend.mark_as_failure(
        request.id, exc, request=request._context, store_result=request.store_errors
    )


def is_continuing_work() -> bool:
    """Return whether Celery is sending a retry, a replacement or the next step of a workflow.

    Only the call stack distinguishes these from the tasks that a task's own code sends.
    """
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_globals.get("__name__", "").startswith("celery."):
            if frame.f_code.co_name in _CONTINUING_FUNCTIONS:
                return True
            if frame.f_code.co_name == "trace_task":  # It has a state once the task has returned.
                return frame.f_locals.get("state") is not None
        frame = frame.f_back
    return False


def has_own_call(task: Any) -> bool:
    """Return whether Celery runs a task through its ``__call__()``, instead of its ``run()``."""
    return has_own_method(task, "__call__")


def has_own_method(task: Any, name: str) -> bool:
    """Return whether a task overrides a method of Celery's base class."""
    return bool(trace.task_has_custom(task, name))


def has_own_strategy(task: Any) -> bool:
    """Return whether a task replaces the way in which a worker passes its messages to the pool."""
    return task is not None and (
        task.Strategy != "celery.worker.strategy:default"
        or task.__class__.start_strategy is not Task.start_strategy
    )


def rebuild_tracer(task: Any, hostname: str) -> None:
    """Make Celery use a ``__call__()`` that was added to a task's class after the worker began."""
    task.__trace__ = trace.build_tracer(task.name, task, task.app.loader, hostname, app=task.app)


def widen_result_pipe() -> None:
    """Make room in a pool process's pipe for a result that has a traceback, on Linux.

    A worker that is stopping never reads the result of a task that it has only just handed over. If
    that doesn't fit in the pipe, the process blocks, and the worker waits for it forever.
    """
    with suppress(AttributeError, ImportError, OSError):  # Another pool or system, or a quota.
        import fcntl  # noqa: PLC0415 - Windows doesn't have it

        fcntl.fcntl(current_process().outq._writer, fcntl.F_SETPIPE_SZ, 256 * 1024)
