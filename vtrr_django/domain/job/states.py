"""The states of a job."""

from __future__ import annotations

import enum


class State(enum.IntEnum):
    """A job's state. Scheduled, ready and leased jobs are called live."""

    SCHEDULED = 0
    READY = 1
    LEASED = 2
    COMPLETED = 3
    FAILED = 4
    CANCELLED = 5
