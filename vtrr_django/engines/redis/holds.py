"""Read the states of jobs, and change their times and priorities. ``Engine`` has the details."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import chain

from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.locks import HOLD_SECONDS, Place
from vtrr_django.domain.job.states import State
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.engines.redis import codec
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.engines.redis.inspect import read_hash
from vtrr_django.engines.redis.job_info import JobRef, read_jobs

_CHUNK = 200


def job_states(commands: Commands, ids: Sequence[str]) -> dict[str, State]:
    """Return the state of each live job."""
    return {
        job_id: State[codec.text(name)]
        for chunk in chunked(ids, _CHUNK)
        for job_id, name in zip(chunk, commands.run("job_states", *chunk), strict=True)
        if name
    }


def postpone(commands: Commands, ids: Sequence[str], delay: float) -> list[str]:
    """Change when scheduled jobs are due, and return their ids."""
    args = round(delay * SECOND), int(delay == HOLD_SECONDS)
    replies = (commands.run("reschedule", *args, *chunk) for chunk in chunked(ids, _CHUNK))
    return list(map(codec.text, chain(*replies)))


def make_ready(commands: Commands, places: Mapping[str, Place]) -> list[str]:
    """Make scheduled jobs ready, and return their ids."""
    pairs = [(job_id, place.value) for job_id, place in places.items()]
    replies = (commands.run("make_ready", *chain(*chunk)) for chunk in chunked(pairs, _CHUNK))
    return list(map(codec.text, chain(*replies)))


def raise_priorities(commands: Commands, priorities: Mapping[str, int]) -> None:
    """Give live jobs at least these priorities."""
    for chunk in chunked(list(priorities.items()), _CHUNK):
        commands.run("raise_priorities", *chain(*chunk))


def held_ids(commands: Commands, sample: int | None) -> list[str]:
    """Return the jobs that were marked as held, or a random sample."""
    if sample is None:
        return list(read_hash(commands, "held"))
    return list(map(codec.text, commands.call("HRANDFIELD", commands.keys["held"], sample)))


def held_jobs(commands: Commands, ids: Sequence[str]) -> list[JobInfo]:
    """Return those of the jobs that are still held."""
    replies = (commands.run("check_held", *chunk) for chunk in chunked(ids, _CHUNK))
    found = [JobRef(codec.text(job_id)) for job_id in chain(*replies)]
    return read_jobs(commands, State.SCHEDULED, found)
