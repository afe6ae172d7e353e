"""A queue's paused tasks, and how their jobs are stored meanwhile.

A ready job of such a task is *set aside*: it is scheduled for ``SET_ASIDE_SECONDS`` after the time
at which it became ready. No other job is due that late, and subtracting it restores the job's
place. A job that has its own delay is left alone until it is ready.
"""

from __future__ import annotations

import json
from functools import lru_cache
from typing import Final, NamedTuple

from vtrr_django.domain.values import END_OF_DUE_YEARS

SET_ASIDE_SECONDS: Final = END_OF_DUE_YEARS


class TaskPauses(NamedTuple):
    """The names of the paused tasks, in alphabetical order.

    ``resume_id`` is set from a resume until its jobs are ready again, so that any process can
    finish that work. It is random, which keeps an earlier resume from clearing it.
    """

    names: tuple[str, ...] = ()
    resume_id: str = ""

    def encode(self) -> str:
        """Return the ASCII text to store, which is empty if there is nothing to remember."""
        return json.dumps(self) if any(self) else ""


NO_PAUSES: Final = TaskPauses()


@lru_cache(maxsize=64)
def decode_pauses(text: str | None) -> TaskPauses:
    """Reverse :meth:`TaskPauses.encode`. Corrupt text counts as empty, so leases still work."""
    try:
        names, resume_id = json.loads(text or "")
        return TaskPauses(tuple(names), resume_id)
    except (ValueError, TypeError):
        return NO_PAUSES
