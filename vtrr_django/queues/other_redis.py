"""Restore or delete the records of a Redis that a queue no longer uses."""

from __future__ import annotations

from functools import partial
from typing import Any

from django.db.models import F, QuerySet

from vtrr_django.db.deleting import CHUNK_SIZE
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job.task_pauses import decode_pauses
from vtrr_django.domain.settings.rates import stored_rate
from vtrr_django.engines.base import Engine
from vtrr_django.models import JobRecord, QueueRecord, TenantRecord
from vtrr_django.models.records import LEFT, UNCONFIRMED
from vtrr_django.queues.controls import ControlMixin
from vtrr_django.queues.limits.unsent import job_records, redis_records


def _own_addresses(engine: Engine) -> list[str]:
    redis = redis_records(engine)
    return list(redis.verifier.verify().addresses) if redis else []


def _other_jobs(engine: Engine, partition_key: str | None = None) -> QuerySet[JobRecord]:
    """Return the records of the jobs that were pushed to another Redis."""
    rows = job_records(engine).of(partition_key).exclude(store__in=_own_addresses(engine))
    return rows.exclude(stage=UNCONFIRMED, sender=LEFT)


def _other_queues(engine: Engine) -> list[QueueRecord]:
    store, own = job_records(engine).store, set(_own_addresses(engine))
    rows = QueueRecord.objects.using(store.alias).filter(queue=engine.name)
    found: list[QueueRecord] = store.with_retries(partial(list, rows))
    return [record for record in found if own.isdisjoint(record.addresses)]


def _tenants(engine: Engine) -> QuerySet[TenantRecord]:
    return TenantRecord.objects.using(job_records(engine).store.alias).filter(queue=engine.name)


def restore(queue: ControlMixin) -> int:
    """Copy their settings to the current store, make their jobs unsent, and count those."""
    engine = queue.engine
    store = job_records(engine).store
    for record in _other_queues(engine):
        if record.paused:
            queue.pause()
        for name in decode_pauses(record.task_pauses).names:
            queue.source.pauser.pause(name)
        tenants = _tenants(engine).filter(key=record.key).values_list("partition_key", "settings")
        found: list[tuple[str, dict[str, Any]]] = store.with_retries(partial(list, tenants))
        for key, settings in found:
            if settings.pop("paused", False):
                queue.pause(key)
            if "rate" in settings:
                settings["rate"] = stored_rate(settings["rate"])
            queue.set_partition(key, **settings)
    _give_up(engine)
    unsent = {"stage": UNCONFIRMED, "sender": LEFT}
    return sum(store.with_retries(partial(page.update, **unsent)) for page in _pages(engine))


def purge(engine: Engine) -> int:
    """Delete their settings and their jobs' records, and count those."""
    _give_up(engine)
    store = job_records(engine).store
    return sum(store.with_retries(page.delete)[0] for page in _pages(engine))


def _pages(engine: Engine) -> list[QuerySet[JobRecord]]:
    rows = _other_jobs(engine)
    seqs = job_records(engine).read(rows.values_list("seq", flat=True))
    return [rows.filter(seq__in=page) for page in chunked(seqs, CHUNK_SIZE)]


def _give_up(engine: Engine) -> None:
    """Raise their stamps, so that a Redis that returns is rebuilt without those jobs."""
    store = job_records(engine).store
    for record in _other_queues(engine):
        own = QueueRecord.objects.using(store.alias).filter(pk=record.pk)
        stamp = max(record.stamp + 1, store.now())
        values = {"stamp": stamp, "epoch": F("epoch") + 1, "paused": False, "task_pauses": ""}
        store.with_retries(partial(own.update, **values))
        store.with_retries(_tenants(engine).filter(key=record.key).delete)


def has_jobs(engine: Engine, key: str) -> bool:
    """Return whether a tenant has recorded jobs in another Redis."""
    return job_records(engine).store.with_retries(_other_jobs(engine, key).exists)


def erase_tenant(engine: Engine, key: str) -> None:
    """Delete a tenant's saved settings in every Redis, and the names of its removed jobs."""
    records = job_records(engine)
    records.store.with_retries(_tenants(engine).filter(partition_key=key).delete)
    records.store.with_retries(records.removed(key).delete)
