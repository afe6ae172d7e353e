"""Apply ``skip_if_running`` to the jobs of an ``until_started`` task.

Other tasks' jobs keep the schedule's own key until they finish. These exchange it when they start,
for the key that keeps identical jobs from overlapping. Their payload therefore names the schedule.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.unique_keys import LIVE, RUNNING, WAITING, digest_of
from vtrr_django.domain.payloads.payload import change_options
from vtrr_django.engines.base import Engine

SCHEDULE_OPTION: Final = "vtrr_schedule"
"""The payload option with the ``until_finished`` key of a job's schedule and tenant."""


def skip_started(engine: Engine, jobs: Sequence[NewJob]) -> list[NewJob]:
    """Drop the ``until_finished`` jobs whose predecessor has started, and convert the others.

    A predecessor from an earlier release still has its ``until_finished`` key.
    """
    by_key = {str(job.msg_id): job for job in jobs}
    engine.lock_for_writing()
    found = engine.read_jobs(msg_ids=[*by_key, *(RUNNING + digest_of(key) for key in by_key)])
    busy = {job.options.get(SCHEDULE_OPTION, job.msg_id) for job in found}
    return [
        job._replace(
            msg_id=WAITING + key.removeprefix(LIVE),
            payload=change_options(job.payload, {SCHEDULE_OPTION: key}),
        )
        for key, job in by_key.items()
        if key not in busy
    ]
