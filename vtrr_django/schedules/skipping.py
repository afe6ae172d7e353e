"""Apply ``skip_if_running`` to the jobs of an ``until_started`` task.

Other tasks' jobs keep the schedule's own key until they finish. These exchange it when they start,
for the key that keeps identical jobs from overlapping. Their payload therefore names the schedule.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.merging import StoredJob
from vtrr_django.domain.job.unique_keys import LIVE, RUNNING, WAITING, digest_of
from vtrr_django.domain.payloads.payload import change_options
from vtrr_django.engines.base import Engine
from vtrr_django.unique.merging import join

SCHEDULE_OPTION: Final = "vtrr_schedule"
"""The payload option with the ``until_finished`` key of a job's schedule and tenant."""


def skip_unfinished(engine: Engine, jobs: Sequence[NewJob]) -> list[NewJob]:
    """Drop the ``until_finished`` jobs that have a predecessor, and convert the others."""
    by_key = {str(job.msg_id): job for job in jobs}
    previous = _predecessors(engine, by_key)
    # A skipped job still extends its predecessor's expiry.
    join(engine, {job.id: [by_key[key]._replace(msg_id=None)] for key, job in previous.items()})
    return [
        job._replace(
            msg_id=_waiting_key(key), payload=change_options(job.payload, {SCHEDULE_OPTION: key})
        )
        for key, job in by_key.items()
        if key not in previous
    ]


def _predecessors(engine: Engine, keys: Collection[str]) -> dict[str, StoredJob]:
    """Return the unfinished job for each key. Only one from an earlier release has that key."""
    engine.lock_for_writing()
    # In this order, the two reads cannot miss a job that is starting.
    found = engine.read_jobs(msg_ids=[*keys, *map(_waiting_key, keys)])
    found += engine.read_jobs(msg_ids=[RUNNING + digest_of(key) for key in keys])
    by_key = {str(job.options.get(SCHEDULE_OPTION, job.msg_id)): job for job in found}
    return {key: job for key, job in by_key.items() if key in keys and not job.is_closed}


def _waiting_key(key: str) -> str:
    return WAITING + key.removeprefix(LIVE)
