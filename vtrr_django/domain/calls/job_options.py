"""The options of a job. Tasks, the HTTP API, the client and beat all read this list."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Final, TypedDict

from vtrr_django.domain.calls.unique import Unique
from vtrr_django.domain.values import Duration, Key, Timestamp


class JobOptions(TypedDict, total=False):
    """The options accepted when a job is enqueued. ``tasks.validation`` checks their values."""

    weight: int
    priority: int
    id: Key | None
    msg_id: Key | None
    parent_id: Key | None
    delay: Duration | None
    scheduled_at: Timestamp | None
    expires: Duration | datetime | None
    unique: Unique | None
    unique_on: Sequence[str] | None
    debounce: Duration | None


class UsingOptions(JobOptions, total=False):
    """The options of ``task.using()``."""

    partition_key: Key
    on_commit: bool | None


JOB_OPTIONS: Final = tuple(JobOptions.__annotations__)

ENQUEUE_KEYWORDS: Final[tuple[str, ...]] = (
    *("weight", "priority", "id", "msg_id", "parent_id", "delay", "scheduled_at"),
)
"""The options that ``task.enqueue()`` takes. Another would hide a task's parameter of that name."""

ITEM_KEYS: Final = ("args", "kwargs", *JOB_OPTIONS)
"""The valid keys of an item in ``.queue(tasks=[...])``."""
