"""Assertions about the jobs that are waiting in a queue."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from vtrr_django.domain.job import JobInfo, NewJob
from vtrr_django.domain.job.locks import LOCK_OPTIONS
from vtrr_django.domain.payloads.payload import (
    check_arguments,
    dump_payload,
    load_options,
    load_payload,
    restore_arguments,
)
from vtrr_django.domain.payloads.sizes import json_contents
from vtrr_django.domain.values import check_integer, check_partition_key, describe, pluralize
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.inspect import MAX_PER_PAGE
from vtrr_django.queues.limits.waiting import waiting_jobs
from vtrr_django.queues.queue import Queue, get_queue
from vtrr_django.tasks.job_options import CHECKS, JOB_OPTIONS, USING_ONLY
from vtrr_django.tasks.message_types import encode
from vtrr_django.tasks.task import Handler, Task
from vtrr_django.tasks.using import TaskWithOptions
from vtrr_django.tasks.validation import new_jobs
from vtrr_django.testing.isolation import warn_unless_isolated

# unittest and pytest leave this module out of a failure's traceback.
__unittest = __tracebackhide__ = True

MAX_SHOWN = 20

_UNCOMMITTED = (
    "\nOther jobs are waiting for a transaction on another database. Check for them after its "
    "atomic() block."
)


def assert_enqueued(
    task: Any,
    /,
    *args: Any,
    partition_key: object = None,
    times: int | None = None,
    kwargs: Mapping[str, Any] | None = None,
    **more: Any,
) -> list[JobInfo]:
    """Assert that a matching job is ready or scheduled, and return the matching jobs.

    Pass the same arguments as to ``enqueue()``. Any that are omitted are not compared.

    Args:
        task: A task, the result of its ``using()``, a handler, or one of Django's tasks.
        args: The task's positional arguments, or the handler's message.
        partition_key: The job's tenant.
        times: The exact number of matching jobs, which may be 0. Defaults to at least one.
        kwargs: Keyword arguments for the task whose names clash with options.
        more: Options of ``enqueue()``, and the task's other keyword arguments.

    Raises:
        AssertionError: The jobs don't match. The message lists the waiting jobs.
        TypeError: The arguments don't fit the task, so no job could match.
        ValidationError: ``times`` is 0, and a keyword could be an option or an argument.
    """
    if isinstance(task, TaskWithOptions):
        # Its enqueue() passes every keyword to the task.
        kwargs, more, task = {**(kwargs or {}), **more}, dict(task.options), task.task
        partition_key = more.pop("partition_key", partition_key)
    elif isinstance(task, Task):
        # An argument that is taken for an option would make an assertion of no jobs pass.
        task.parameters.refuse_ambiguous(args, {**more, "kwargs": kwargs} if times == 0 else {})
        # enqueue() passes these to the task.
        kwargs = {**(kwargs or {}), **{name: more.pop(name) for name in more.keys() & USING_ONLY}}
    elif hasattr(task, "module_path"):
        task = _DjangoTaskDescription(task)
        kwargs, more = task.split(kwargs or {}, more | {"partition_key": partition_key})
        partition_key = more.pop("partition_key", None)
    queue = getattr(task, "owner", None)
    if not isinstance(queue, Queue):
        raise TypeError(
            f"task: Must be a task or handler of a local queue, not {describe(task)}. Pass "
            "arguments or a message after it."
        )
    if times is not None:
        times = check_integer(times, "times", 0, sys.maxsize)
    given = _stored_options(more)
    lock = {name: given.pop(name) for name in LOCK_OPTIONS if name in given}
    [checked] = new_jobs([{"task": task.name, **given}], max_bytes=sys.maxsize)
    options = {name: _expected_option(checked, name) for name in given}
    options |= {name: CHECKS[name](lock[name], name) for name in lock if lock[name] is not None}
    if partition_key is not None:
        key = check_partition_key(partition_key, "partition_key", required=False)
        options["partition_key"] = key
    kwargs = {**(kwargs or {}), **more}
    max_bytes = queue.config.max_payload_bytes
    if isinstance(task, Handler) and (args or kwargs):
        if kwargs or len(args) > 1 or not isinstance(args[0], task.message_type):
            raise TypeError(f"The only argument must be a {task.message_type.__name__} message.")
        kwargs = encode(args[0], max_bytes=max_bytes)
        args = ()
    check_arguments(args, kwargs, json_contents, max_bytes=max_bytes)
    arguments = _as_stored(_by_name(task, args, kwargs))

    warn_unless_isolated(queue)
    waiting = list(_waiting(queue))
    found = [job for job in waiting if _matches(job, task, arguments, options)]
    if len(found) == times or (found and times is None):
        return found
    count = "a job" if times is None else pluralize(times, "job")
    raise AssertionError(
        f"Expected {count} matching {_format(task.name, args, kwargs, options)}, but found "
        f"{len(found)}.\n{_listing(queue, waiting, ['partition_key', *options])}"
        + (_UNCOMMITTED if waiting_jobs(queue.name).index else "")
    )


def _stored_options(keywords: dict[str, Any]) -> dict[str, Any]:
    """Remove the job options from ``keywords``, and return those that a stored job has."""
    given = {name: keywords.pop(name) for name in (*JOB_OPTIONS, "on_commit") if name in keywords}
    if "debounce" in given:
        given["delay"] = given.pop("debounce")
    return {name: given[name] for name in given if name not in ("on_commit", "unique", "unique_on")}


class _DjangoTaskDescription:
    """Describes a task of Django's Tasks framework, with the options that ``using()`` changed."""

    def __init__(self, task: Any) -> None:
        self.owner = get_queue(task.queue_name)
        self.name, self.aliases = task.module_path, ()
        self.call_signature = inspect.signature(
            partial(task.func, None) if task.takes_context else task.func
        )
        unset = dict.fromkeys(("partition_key", "msg_id", "expires"))
        defaults = unset | {"priority": 0, "weight": 1}
        self.options = {
            name: value
            for name, default in defaults.items()
            if (value := getattr(task, name, default)) != default
        }

    def split(
        self, kwargs: Mapping[str, Any], keywords: dict[str, Any]
    ) -> tuple[dict[str, Any], dict[str, Any]]:
        """Separate the task's arguments from options. If a name is both, it is an argument."""
        if keywords["partition_key"] is None:
            del keywords["partition_key"]
        own = {
            name: keywords.pop(name) for name in self.call_signature.parameters if name in keywords
        }
        return {**kwargs, **own}, self.options | keywords


_AnyTask = Task | Handler | _DjangoTaskDescription


def _waiting(queue: Queue) -> Iterator[JobInfo]:
    for state in ("ready", "scheduled"):
        after = None
        while True:
            page = queue.jobs(state, after=after, limit=MAX_PER_PAGE)
            yield from page.jobs
            if (after := page.next) is None:
                break


def _matches(
    job: JobInfo, task: _AnyTask, arguments: Mapping[str, Any], options: Mapping[str, Any]
) -> bool:
    if job.task_name not in (task.name, *task.aliases):
        return False
    if any(options[name] != _option(job, name) for name in options):
        return False
    actual = _as_stored(_by_name(task, *_arguments(job.payload), defaults=True))
    return all(name in actual and value == actual[name] for name, value in arguments.items())


def _by_name(
    task: _AnyTask, args: Sequence[Any], kwargs: Mapping[str, Any], *, defaults: bool = False
) -> dict[str, Any]:
    """Return arguments by parameter name, so that it doesn't matter how they were passed."""
    if isinstance(task, Handler):
        return dict(kwargs)
    bound = task.call_signature.bind_partial(*args, **kwargs)
    if defaults:
        bound.apply_defaults()
    named: dict[str, Any] = {}
    for name, value in bound.arguments.items():
        is_kwargs = bound.signature.parameters[name].kind is inspect.Parameter.VAR_KEYWORD
        named |= value if is_kwargs else {name: value}
    return named


def _as_stored(value: Any) -> Any:
    """Return a value as a task would receive it. Matchers such as ``mock.ANY`` are kept."""
    if isinstance(value, dict):
        return {key: _as_stored(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [_as_stored(item) for item in value]
    try:
        return _arguments(dump_payload([value], {}, max_bytes=sys.maxsize))[0][0]
    except ValidationError:
        return value


def _arguments(payload: str) -> tuple[list[Any], dict[str, Any]]:
    return restore_arguments(*load_payload(payload), load_options(payload))


def _expected_option(job: NewJob, name: str) -> object:
    if name == "expires":
        return load_options(job.payload).get(name)
    if name == "delay":
        return round(job.delay or 0.0, 1)
    return job.due_at if name == "scheduled_at" else getattr(job, name)


def _option(job: JobInfo, name: str) -> object:
    if name in ("expires", *LOCK_OPTIONS):
        return load_options(job.payload).get(name)
    if name == "delay":
        due, enqueued = job.ready_at, job.enqueued_at
        return round((due - enqueued).total_seconds(), 1) if due and enqueued else 0.0
    return job.ready_at if name == "scheduled_at" else getattr(job, name)


def _listing(queue: Queue, jobs: Sequence[JobInfo], options: Sequence[str]) -> str:
    if not jobs:
        return f"Queue {queue.name!r} has no waiting jobs."
    lines = [f"Queue {queue.name!r} has {pluralize(len(jobs), 'waiting job')}:"]
    for job in jobs[:MAX_SHOWN]:
        values = {name: _option(job, name) for name in options}
        lines.append(_format(job.task_name, *_arguments(job.payload), values))
    if len(jobs) > MAX_SHOWN:
        lines.append(f"and {len(jobs) - MAX_SHOWN:,} more")
    return "\n  ".join(lines)


def _format(
    name: str, args: Sequence[Any], kwargs: Mapping[str, Any], options: Mapping[str, Any]
) -> str:
    keywords = [f"{key}={value!r}" for key, value in (*kwargs.items(), *options.items())]
    return f"{name}({', '.join([*map(repr, args), *keywords])})"
