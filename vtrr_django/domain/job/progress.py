"""A running job's progress, and requests to stop it.

Both refer to a job by its id and its ``enqueued_at``. They don't apply to a job with that id that
was enqueued or requeued later.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from numbers import Real
from typing import Any, Final, NamedTuple, Protocol

from vtrr_django.domain.values import check_number

MAX_AMOUNT: Final = 2**53
MAX_TEXT_LENGTH: Final = 200

STOP_OPTION: Final = "stop"
"""The payload option that keeps a job from starting again. Its value is ``enqueued_at``."""

STOPPED: Final = "vtrr_django.exceptions.JobStopped"
"""The ``error_class`` of a stopped job."""

UNKNOWN_TIME: Final = datetime.fromtimestamp(0, UTC)
"""Stands for the ``enqueued_at`` of a job that vtrr-queue stored."""

Values = tuple[float, float | None, str]
"""The arguments of ``progress()``."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Progress:
    """What a job last passed to ``progress()``. ``text`` is untrusted, so escape it."""

    done: float
    total: float | None
    text: str
    updated_at: datetime

    @property
    def percent(self) -> int | None:
        """A whole number from 0 to 100, or None without a total."""
        return int(min(100, 100 * self.done / self.total)) if self.total else None


class Report(NamedTuple):
    """A job's (done, total, text) to save. ``token`` is its lease's, or None if that just ended."""

    job_id: str
    token: str | None
    enqueued_at: datetime
    partition_key: str
    values: Values


class ProgressReceiver(Protocol):
    """Collects running jobs' progress. ``report()`` also returns whether the job should stop."""

    def report(self, job: Any, values: Values | None) -> bool: ...
    def remember(self, job: Any, values: Values) -> None: ...
    def poll(self) -> None: ...
    def on_pause(self) -> None: ...


LISTENERS: Final[dict[str, ProgressReceiver]] = {}
"""The receivers by lease token. Unlike a context variable, this works in a job's own threads."""


def check_progress(done: Any, total: Any, text: object) -> Values:
    """Validate the arguments of ``progress()``. A text that is too long is truncated."""
    if type(done) is not int or not 0 <= done <= MAX_AMOUNT:
        done = _check_amount(done, "done")
    if total is not None and (type(total) is not int or not 0 <= total <= MAX_AMOUNT):
        total = _check_amount(total, "total")
    return done, total, "" if text is None else str(text)[:MAX_TEXT_LENGTH]


def _check_amount(value: object, path: str) -> float:
    if isinstance(value, Real) and not isinstance(value, int):  # Such as NumPy's integers.
        value = float(value)
    return check_number(value, path, 0, MAX_AMOUNT)


def has_stop_option(options: Mapping[str, Any], enqueued_at: datetime | None) -> bool:
    """Return whether a job with these payload options has been asked to stop."""
    stopped = options.get(STOP_OPTION)
    return stopped is not None and datetime.fromisoformat(stopped) >= (enqueued_at or UNKNOWN_TIME)
