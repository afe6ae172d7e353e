"""Tell the ids that callers have chosen from generated ones, after their jobs have finished.

The history doesn't record that. A generated id is always a UUIDv7, so only a job whose caller has
also chosen one needs an option in its payload.
"""

from __future__ import annotations

from typing import Final

from vtrr_django.domain.job import NewJob
from vtrr_django.domain.payloads.payload import change_options

GENERATED_PATTERN: Final = "________-____-7___-____-____________"
"""A pattern for SQL's LIKE that matches every generated id. ``lib/meta.lua`` repeats it."""

_OPTION: Final = "vtrr_own_id"

OWN_ID_MARK: Final = f'"{_OPTION}":true'


class _GeneratedId(str):
    __slots__ = ()


def with_generated_id(job: NewJob) -> NewJob:
    """Keep :func:`with_own_id_marked` from marking a job whose id an HTTP client has generated."""
    return job._replace(id=_GeneratedId(job.id)) if job.given_id else job


def with_own_id_marked(job: NewJob) -> NewJob:
    """Add the option to a job whose ``given_id`` could be taken for a generated one."""
    if isinstance(job.id, _GeneratedId):
        return job._replace(id=str.__str__(job.id))
    if not _matches(job.id):
        return job
    return job._replace(payload=change_options(job.payload, {_OPTION: True}))


def has_own_id(job_id: str, payload: str) -> bool:
    """Return whether a stored job's id was chosen by its caller."""
    return OWN_ID_MARK in payload or not _matches(job_id)


def _matches(job_id: str) -> bool:
    if len(job_id) != len(GENERATED_PATTERN):
        return False
    return job_id[8] + job_id[13:15] + job_id[18] + job_id[23] == "--7--"
