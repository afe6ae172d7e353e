"""The options of a job. Tasks, the HTTP API, the client and beat all read this list."""

from __future__ import annotations

from typing import Final, TypedDict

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


JOB_OPTIONS: Final = tuple(JobOptions.__annotations__)

ITEM_KEYS: Final = ("args", "kwargs", *JOB_OPTIONS)
"""The valid keys of an item in ``.queue(tasks=[...])``."""
