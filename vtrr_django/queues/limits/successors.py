"""Let each attempt of a job enqueue one job, its *successor*, beyond a backlog limit.

A job that enqueues more (a fan-out), or snoozes afterwards, loses that exemption. Otherwise each of
its attempts would add a job, and a backlog could grow without limit.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from vtrr_django.domain.job import LeasedJob

FAN_OUT_OPTION: Final = "fan_out"
"""The payload option of a job whose later attempts have no exemption."""

_MAX_JOBS: Final = 10_000


@dataclass
class _Exemption:
    token: str
    successor: str
    is_fan_out: bool = False


_granted: dict[object, _Exemption] = {}
"""The latest exemptions in this process, by the job that has used them."""


def _key(job: LeasedJob) -> object:
    return job.queue, job.id, job.enqueued_at


def is_successor(parent: LeasedJob | None, ids: list[str]) -> bool:
    """Return whether a running job may exceed a full backlog, as it may for one new job."""
    if parent is None or FAN_OUT_OPTION in (parent.options or {}):
        return False
    used = _granted.get(_key(parent))
    if used is not None and (used.token == parent.token or used.is_fan_out):
        used.is_fan_out |= ids != [used.successor]  # A batch checks its jobs twice.
        return ids == [used.successor]
    if len(ids) != 1:
        return False
    if len(_granted) >= _MAX_JOBS:
        for key in list(_granted)[: _MAX_JOBS // 2]:
            _granted.pop(key, None)
    _granted[_key(parent)] = _Exemption(parent.token, ids[0])
    return True


def is_fan_out(job: LeasedJob, *, has_snoozed: bool) -> bool:
    """Return whether a job added to a full backlog and then snoozed or tried to add more jobs."""
    used = _granted.get(_key(job)) if _granted else None
    return used is not None and used.token == job.token and (used.is_fan_out or has_snoozed)
