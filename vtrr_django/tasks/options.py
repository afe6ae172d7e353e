"""Validate the options of ``@queue.task``.

Most have Celery's names and defaults, so that a task works under either runner.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from typing import Any, cast

from vtrr_django.domain.settings.retry import RetryPolicy
from vtrr_django.domain.values import (
    MAX_INT32,
    as_seconds,
    check_boolean,
    check_delay,
    check_lock_name,
    check_task_name,
    child_path,
    describe,
)
from vtrr_django.exceptions import ValidationError
from vtrr_django.tasks.job_options import UsingOptions
from vtrr_django.tasks.lock_options import check_combination, check_lock_limit
from vtrr_django.tasks.parameters import option_hints
from vtrr_django.tasks.unique_options import check_unique, check_unique_on

DEFAULT_MAX_RETRIES = 3
DEFAULT_RETRY_DELAY = 180.0

_RETRY_KWARGS = ("max_retries", "countdown")
_FLAGS = ("retry_jitter", "acks_late", "reject_on_worker_lost", "store_result", "atomic", "bind")
_DURATIONS = ("retry_backoff", "retry_backoff_max", "soft_time_limit", "time_limit")


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskOptions:
    """The options of a task. Durations are stored in seconds.

    Attributes:
        base: The Celery task class to extend. Other runners refuse a task with a custom one.
        max_retries: The limit for ``self.retry()`` and ``autoretry_for``, or None for no limit. An
            explicit number also limits the queue's ``RETRY`` policy.
        default_retry_delay: The delay of ``self.retry()``, and of ``autoretry_for`` without
            backoff.
        autoretry_for: The exceptions that are retried automatically. Any other fails the job.
        dont_autoretry_for: The exceptions that are never retried automatically.
        retry_backoff: The first delay of an exponential backoff, in whole seconds. True means 1.
        retry_backoff_max: The longest delay of that backoff.
        retry_jitter: Whether to randomize that backoff.
        retry_kwargs: ``max_retries`` and ``countdown`` for ``autoretry_for``. Backoff takes
            precedence over ``countdown``.
        soft_time_limit: When ``SoftTimeLimitExceeded`` is raised in the job.
        time_limit: When the job is treated as crashed.
        acks_late: Whether Celery acknowledges the trigger after it has run. The lease protects the
            job either way.
        reject_on_worker_lost: With ``acks_late``, whether a lost worker's trigger is redelivered.
        store_result: Whether to keep the return value, which must then be JSON, for ``RESULT_TTL``.
        atomic: Whether the job's writes and its completion are one transaction.
        bind: Whether the function's first argument is ``self``.
        name: The name that is stored with jobs. Defaults to the function's dotted path.
        aliases: Other names whose jobs this task runs, such as its name before it was moved.
        unique: "until_started" or "until_finished", to merge a tenant's identical jobs.
        unique_on: The parameters that decide whether jobs are identical. Defaults to all.
        lock: The name of the tenant's lock that each job needs, with parameters in braces.
        lock_limit: How many jobs may hold that lock at once.
        ordered: Whether a job keeps the lock through its retries and snoozes.
        given: The names of the explicit options. The others may come from ``base``.
    """

    base: Any = None
    max_retries: int | None = DEFAULT_MAX_RETRIES
    default_retry_delay: float = DEFAULT_RETRY_DELAY
    autoretry_for: tuple[type[BaseException], ...] = ()
    dont_autoretry_for: tuple[type[BaseException], ...] = ()
    retry_backoff: bool | float = False
    retry_backoff_max: float = 600
    retry_jitter: bool = True
    retry_kwargs: Mapping[str, Any] = field(default_factory=dict)
    soft_time_limit: float | None = None
    time_limit: float | None = None
    acks_late: bool = False
    reject_on_worker_lost: bool = False
    store_result: bool = False
    atomic: bool = False
    bind: bool = True
    name: str | None = None
    aliases: tuple[str, ...] = ()
    unique: str | None = None
    unique_on: tuple[str, ...] | None = None
    lock: str | None = None
    lock_limit: int = 1
    ordered: bool = False
    given: frozenset[str] = frozenset()

    def __post_init__(self) -> None:
        for name in _DURATIONS:
            object.__setattr__(self, name, as_seconds(getattr(self, name)))
        self._check_limits()
        self._check_retries()
        self._check_names()
        self._check_unique()
        self._check_lock()
        for name in _FLAGS:
            object.__setattr__(self, name, check_boolean(getattr(self, name), name))

    def _check_names(self) -> None:
        if self.name is not None:
            object.__setattr__(self, "name", check_task_name(self.name, "name"))
        aliases = enumerate(_as_tuple(self.aliases or ()))
        checked = [check_task_name(alias, f"aliases[{index}]") for index, alias in aliases]
        object.__setattr__(self, "aliases", tuple(checked))

    def _check_unique(self) -> None:
        if self.unique_on is not None:
            if self.unique is None:
                raise ValidationError("unique_on", "Also specify unique.")
            names = check_unique_on(self.unique_on, "unique_on", None)
            object.__setattr__(self, "unique_on", names)
        object.__setattr__(self, "unique", check_unique(self.unique, "unique") or None)

    def _check_lock(self) -> None:
        if self.lock is not None:
            object.__setattr__(self, "lock", check_lock_name(self.lock, "lock"))
        object.__setattr__(self, "lock_limit", check_lock_limit(self.lock_limit, "lock_limit"))
        object.__setattr__(self, "ordered", check_boolean(self.ordered, "ordered"))
        check_combination(self.lock is not None, self.lock_limit, self.ordered)

    def _check_limits(self) -> None:
        for name in ("soft_time_limit", "time_limit"):
            value = getattr(self, name)
            number = isinstance(value, (int, float)) and not isinstance(value, bool)
            if value is not None and not (number and 0 < value < math.inf):
                raise ValidationError(name, f"Must be a positive number of seconds, not {value!r}.")
        soft, hard = self.soft_time_limit, self.time_limit
        if soft is not None and hard is not None and soft >= hard:
            raise ValidationError(
                "soft_time_limit", f"Must be less than time_limit ({hard}), not {soft}."
            )

    def _check_retries(self) -> None:
        """Reject values that Celery would only notice when a job fails."""
        for name in ("autoretry_for", "dont_autoretry_for"):
            classes = _as_tuple(getattr(self, name))
            if not all(inspect.isclass(one) and issubclass(one, BaseException) for one in classes):
                raise ValidationError(
                    name, f"Must contain only exception classes, not {classes!r}."
                )
            object.__setattr__(self, name, classes)
        _check_max_retries(self.max_retries, "max_retries")
        delay = self.default_retry_delay
        # Celery treats None as no delay.
        seconds = 0.0 if delay is None else check_delay(delay, "default_retry_delay")
        object.__setattr__(self, "default_retry_delay", seconds)
        if not isinstance(self.retry_backoff, bool):
            check_delay(self.retry_backoff, "retry_backoff")
        check_delay(self.retry_backoff_max, "retry_backoff_max")
        object.__setattr__(self, "retry_kwargs", _checked_kwargs(self.retry_kwargs))

    @classmethod
    def of(cls, given: Mapping[str, Any]) -> TaskOptions:
        """Build the options from a decorator's keywords. Raise TypeError for an unknown one."""
        allowed = [option.name for option in fields(cls) if option.name != "given"]
        unknown = sorted(set(given) - set(allowed))
        if unknown:
            hints = option_hints(unknown, allowed)
            if per_job := [name for name in unknown if name in UsingOptions.__annotations__]:
                hints += f" Pass {', '.join(per_job)} when you enqueue a job."
            if "ignore_result" in unknown:
                hints += " Results are ignored unless you set store_result=True."
            raise TypeError(
                f"Tasks do not support {', '.join(unknown)}. The supported options are "
                f"{', '.join(allowed)}.{hints}"
            )
        return cls(**given, given=frozenset(given))

    def explicit_max_retries(self) -> int | None:
        """Return the limit that the task or its base class sets, as opposed to Celery's default."""
        if "max_retries" in self.given:
            return self.max_retries
        for base in getattr(self.base, "__mro__", ()):
            if "max_retries" in vars(base) and not base.__module__.startswith("celery."):
                return cast("int | None", base.max_retries)
        return None

    def may_retry(self, exc: BaseException) -> bool:
        """Return whether ``autoretry_for`` and ``dont_autoretry_for`` allow an automatic retry."""
        is_listed = isinstance(exc, self.autoretry_for or BaseException)
        return is_listed and not isinstance(exc, self.dont_autoretry_for)

    def autoretry_policy(self) -> RetryPolicy:
        """Return Celery's automatic retry as a policy."""
        max_retries = self.retry_kwargs.get("max_retries", self.max_retries)
        if not self.retry_backoff:
            delay = self.retry_kwargs.get("countdown", self.default_retry_delay)
            return RetryPolicy(
                max_retries=max_retries,
                backoff="constant",
                base_delay=delay,
                max_delay=delay,
                jitter=False,
            )
        return RetryPolicy(
            max_retries=max_retries,
            backoff="exponential",
            base_delay=int(max(1.0, self.retry_backoff)),  # as Celery does
            max_delay=int(self.retry_backoff_max),
            jitter=self.retry_jitter,
        )


def _as_tuple(value: object) -> tuple[Any, ...]:
    return tuple(value) if isinstance(value, (list, tuple, set, frozenset)) else (value,)


def _check_max_retries(value: object, path: str) -> None:
    is_integer = isinstance(value, int) and not isinstance(value, bool)
    if value is not None and not (is_integer and 0 <= value <= MAX_INT32):  # type: ignore[operator]
        raise ValidationError(
            path, f"Must be None or an integer from 0 to {MAX_INT32:,}, not {describe(value)}."
        )


def _checked_kwargs(given: object) -> dict[str, Any]:
    """Validate ``retry_kwargs``. As in Celery, a value of None is ignored."""
    if not isinstance(given, Mapping):
        raise ValidationError("retry_kwargs", f"Must be a dict, not {describe(given)}.")
    for name in given:
        if name not in _RETRY_KWARGS:
            raise ValidationError(
                child_path("retry_kwargs", str(name)),
                f"Unknown key. Valid keys are {', '.join(_RETRY_KWARGS)}.",
            )
    options = {name: value for name, value in given.items() if value is not None}
    _check_max_retries(options.get("max_retries"), "retry_kwargs.max_retries")
    if "countdown" in options:
        options["countdown"] = as_seconds(options["countdown"])
        check_delay(options["countdown"], "retry_kwargs.countdown")
    return options


NO_OPTIONS = TaskOptions()
