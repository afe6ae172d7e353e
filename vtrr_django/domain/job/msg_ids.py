"""The key under which a ``msg_id`` is stored, so that each tenant has its own.

The stores keep a key unique in the whole queue, so a tenant's key is the caller's text, ``_MARK``
and a hash of the tenant. A job without a tenant has a *plain* key, which is only the text.

Up to 0.6.0 every key was plain. A duplicate is therefore looked up in both forms, and a plain key
only counts for the tenant of the job that has it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Container, Sequence
from typing import Final

from vtrr_django.domain.job import MatchedId, NewJob
from vtrr_django.domain.job.own_ids import with_own_id_marked
from vtrr_django.domain.job.unique_keys import is_unique
from vtrr_django.domain.payloads.payload import change_options, load_options
from vtrr_django.exceptions import DuplicateJobError

_MARK: Final = "/vtrr-tenant/"
_HASH_LENGTH: Final = 32
_SUFFIX_LENGTH: Final = len(_MARK) + _HASH_LENGTH

_MAX_TEXT: Final = 200
"""A key has no room for a longer text, so that is kept in the payload's options."""

_TEXT_OPTION: Final = "msg_id"


def with_stored_keys(jobs: Sequence[NewJob]) -> list[NewJob]:
    """Replace the ``msg_id`` values that a caller has passed with their keys, and mark own ids."""
    jobs = [with_own_id_marked(job) if job.given_id else job for job in jobs]
    return [job if job.msg_id is None else _with_stored_key(job, job.msg_id) for job in jobs]


def _with_stored_key(job: NewJob, text: str) -> NewJob:
    # A text that looks like some tenant's key must not be stored as it is.
    if is_unique(text) or not (job.partition_key or _has_tenant(text)):
        return job
    return _with_tenant_key(job, text)


def with_free_key(job: NewJob, taken: Container[str]) -> NewJob:
    """Give a job that is not a duplicate another key, if other tenants have ``taken`` its own."""
    key = job.msg_id
    return _with_tenant_key(job, key) if key and key in taken and _is_plain(key) else job


def given_msg_id(key: str | None, payload: str) -> str | None:
    """Return the ``msg_id`` that the caller passed for the job with this key and payload."""
    if key is None or not _has_tenant(key):
        return key
    text = key[:-_SUFFIX_LENGTH]
    return text if len(text) <= _MAX_TEXT else str(load_options(payload).get(_TEXT_OPTION, text))


def identity(partition_key: str, key: str) -> str:
    """Return a value that two jobs with keys share if one is the other's duplicate."""
    return _tenant_key(partition_key, key) if _is_plain(key) else key


def duplicate_keys(job: NewJob) -> list[str]:
    """Return the keys that a job's duplicate may have. Compare the jobs by :func:`identity`."""
    if (key := job.msg_id) is None:
        return []
    if is_unique(key):
        return [key]
    return [identity(job.partition_key, key), str(given_msg_id(key, job.payload))]


def checked_match(job: NewJob, job_id: str, task_name: str) -> MatchedId:
    """Return the id of the job that has ``job``'s key, or raise if that is of another task."""
    if job.task_names and task_name not in job.task_names:
        raise DuplicateJobError(
            f"The msg_id {given_msg_id(job.msg_id, job.payload)!r} belongs to another task "
            f"({task_name}, job {job_id}), so {job.task_name} was not enqueued. A tenant's tasks "
            "share their msg_ids, so include the task in each."
        )
    return MatchedId(job_id)


def key_range(text: str) -> tuple[str, str]:
    """Return the lowest and the highest key that any tenant can have for a ``msg_id``."""
    prefix = _prefix(text)
    return prefix + "0" * _HASH_LENGTH, prefix + "f" * _HASH_LENGTH


def _with_tenant_key(job: NewJob, text: str) -> NewJob:
    payload = job.payload
    if len(text) > _MAX_TEXT:
        payload = change_options(payload, {_TEXT_OPTION: text})
    return job._replace(msg_id=_tenant_key(job.partition_key, text), payload=payload)


def _tenant_key(partition_key: str, text: str) -> str:
    return _prefix(text) + _hash(partition_key)


def _prefix(text: str) -> str:
    if len(text) > _MAX_TEXT:  # The result is still longer, which marks it as shortened.
        text = text[: _MAX_TEXT + 1 - _HASH_LENGTH] + _hash(text)
    return text + _MARK


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:_HASH_LENGTH]


def _has_tenant(key: str) -> bool:
    return key[-_SUFFIX_LENGTH:-_HASH_LENGTH] == _MARK


def _is_plain(key: str) -> bool:
    return not (_has_tenant(key) or is_unique(key))
