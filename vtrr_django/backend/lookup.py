"""Find a job by its id alone, because Django's ``get_result()`` doesn't know the queue."""

from __future__ import annotations

import zlib
from collections.abc import Iterator

from vtrr_django.conf import get_settings
from vtrr_django.db.store import Store
from vtrr_django.domain.job.ids import new_job_id
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.queues.queue import Queue, get_queue

_HINT = slice(15, 18)
"""The first 12 random bits of a UUIDv7. The remaining 62 keep ids unique."""


def new_result_id(queue: str) -> str:
    """Return a job id that hints at its queue, so that finding it usually takes one query."""
    job_id = new_job_id()
    return job_id[: _HINT.start] + _hint(queue) + job_id[_HINT.stop :]


def find_job(job_id: str) -> JobStatus | None:
    """Search all queues. Raise ValidationError if the id is malformed."""
    return next(filter(None, (queue.find(job_id) for queue in _queues(job_id))), None)


def _queues(job_id: str) -> Iterator[Queue]:
    """Yield the hinted queue, then the other configured ones, then those that were removed."""
    from vtrr_django.engines.shared.find import used_queues  # noqa: PLC0415 - it imports models

    configs = get_settings().queues
    yield from map(get_queue, sorted(configs, key=lambda name: _hint(name) != job_id[_HINT]))
    for alias in dict.fromkeys(config.database for config in configs.values()):
        for name in used_queues(Store(alias)):
            if name not in configs and _hint(name) == job_id[_HINT]:
                yield Queue(name, QueueConfig(database=alias, result_ttl=None))


def _hint(queue: str) -> str:
    return f"{zlib.crc32(queue.encode()) & 0xFFF:03x}"
