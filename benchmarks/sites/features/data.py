"""Seeded, uneven jobs. Each ``fill`` function creates what some of the cases need."""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Callable
from typing import Any

from django.apps import apps
from django.db import connection

from benchmarks.sites.features.interfaces import Admin, Http
from benchmarks.sites.settings import REDIS_URL
from vtrr_django import get_queue
from vtrr_django.domain.job import Outcome, OutcomeKind
from vtrr_django.models import PartitionSample, SiteRecord
from vtrr_django.queues.stats.reader import HOUR
from vtrr_django.queues.stats.writer import TENANT_STEP

queue, limited = get_queue("default"), get_queue("limited")

ERRORS = {
    "builtins.TimeoutError": "The scanner did not respond within {} s.",
    "builtins.ValueError": "Invoice {} is not a PDF file.",
    "requests.HTTPError": "503 Server Error for https://hooks.example.com/{}",
}

_tenants: list[str] = []
"""The tenants of the schedule."""


@queue.task
def scan(self: Any, path: str, pages: list[int]) -> None:
    """The most frequent task."""


@queue.task
def convert(self: Any, path: str, pages: list[int]) -> None:
    """A less frequent task."""


@queue.task
def notify(self: Any, path: str, pages: list[int]) -> None:
    """A rare task."""


@queue.task
def callback(self: Any, batch: dict[str, Any]) -> None:
    """The callback of the batches."""


@limited.task
def export(self: Any, path: str, pages: list[int]) -> None:
    """A task whose queue has a backlog limit and a rate."""


queue.schedule("nightly", notify, every=86400, args=["report", []], tenants=lambda: _tenants)


class Data:
    """A case's jobs, and its clients. There is a tenant for every ten jobs, the busiest first."""

    def __init__(self, size: int) -> None:
        self.size, self.random = size, random.Random(size)
        self.tenants = [f"org-{self.random.getrandbits(32):x}" for _ in range(size // 10)]
        self.tenant = self.tenants[0]
        self.items = [self._item(number) for number in range(size)]
        self.ids: list[str] = []
        self.batch = ""
        self.admin, self.http = Admin(), Http()
        _tenants[:] = map(str, range(size))

    def _item(self, number: int) -> dict[str, Any]:
        pages = list(range(int(self.random.paretovariate(1.2)) % 200))
        return {"args": [f"incoming/{number}.pdf", pages], "priority": int(number % 9 == 0)}

    def items_with(self, **options: Callable[[int], Any]) -> list[dict[str, Any]]:
        """Return the items, with options that are computed from each item's number."""
        return [
            item | {name: value(number) for name, value in options.items()}
            for number, item in enumerate(self.items)
        ]

    def enqueue(self, items: list[dict[str, Any]]) -> list[str]:
        """Enqueue jobs of three tasks, most of them for the first tenants."""
        weights = [1 / rank for rank in range(1, len(self.tenants) + 1)]
        keys = self.random.choices(self.tenants, weights, k=len(items))
        tasks = self.random.choices([scan, convert, notify], [7, 2, 1], k=len(items))
        by_task = defaultdict(list)
        for task, key, item in zip(tasks, keys, items, strict=True):
            by_task[task.name].append((key, item))
        return [job_id for name, own in by_task.items() for job_id in queue.put_each(name, own)]

    def end(self, kind: OutcomeKind, count: int) -> list[str]:
        """Lease jobs and give them an outcome. Return their ids."""
        ids: list[str] = []
        while len(ids) < count and (jobs := queue.lease(min(100, count - len(ids)), "worker")):
            queue.finish([self._outcome(kind, job.id, job.token) for job in jobs])
            ids += [job.id for job in jobs]
        while queue.archive():
            pass
        queue.measure("worker")
        return ids

    def _outcome(self, kind: OutcomeKind, job_id: str, token: str) -> Outcome:
        fields: dict[str, Any] = {"runtime": self.random.expovariate(1)}
        if kind is not OutcomeKind.ACK:
            [name] = self.random.choices(list(ERRORS), [6, 3, 1])
            reason = ERRORS[name].format(self.random.randrange(1000))
            fields |= {"error_class": name, "reason": reason, "traceback": "  File ...\n" * 150}
        if kind is OutcomeKind.RETRY:
            fields |= {"delay": self.random.uniform(3600, 7200), "log_attempt": True}
        return Outcome(kind=kind, job_id=job_id, token=token, **fields)


def empty_queues() -> None:
    """Delete all jobs and their history, but not the users or the site's identity."""
    with connection.cursor() as cursor:
        for model in apps.get_app_config("vtrr_django").get_models():
            if model._meta.managed and model is not SiteRecord:
                cursor.execute(f"DELETE FROM {model._meta.db_table}")  # noqa: S608 - our names
    if REDIS_URL:
        queue.engine.commands.call("FLUSHDB")  # type: ignore[attr-defined]
    for one in (queue, limited):
        one.reclaim()


def nothing(data: Data) -> None:
    """Leave the queues empty."""


def waiting(data: Data) -> None:
    """Enqueue jobs, and delay a fifth of them."""
    data.ids = data.enqueue(data.items_with(delay=lambda n: 0 if n % 5 else 3600 + n))


def paused_task(data: Data) -> None:
    waiting(data)
    queue.pause_task(scan)


def failed(data: Data) -> None:
    data.enqueue(data.items)
    data.ids = data.end(OutcomeKind.FAIL, data.size)


def retries(data: Data) -> None:
    data.enqueue(data.items)
    data.ids = data.end(OutcomeKind.RETRY, data.size)


def locked(data: Data) -> None:
    """Enqueue jobs that share a lock with nine others."""
    items = data.items_with(lock=lambda n: f"document/{n // 10}")
    data.ids = scan.queue(data.tenant, items)


def batch(data: Data) -> None:
    with queue.batch(then=callback, partition_key=data.tenant) as block:
        data.ids = scan.queue(data.tenant, data.items)
    data.batch = block.id


def failed_batch(data: Data) -> None:
    batch(data)
    data.end(OutcomeKind.FAIL, data.size)
    queue.finish_batches()


def busy(data: Data) -> None:
    """Create jobs in every state, a batch for every tenth tenant, and tenants' settings."""
    data.enqueue(data.items)
    data.end(OutcomeKind.ACK, data.size * 6 // 10)
    data.end(OutcomeKind.FAIL, data.size * 3 // 10)
    data.end(OutcomeKind.RETRY, data.size // 10)
    for key in data.tenants[::-10]:
        with queue.batch(then=callback, partition_key=key) as block:
            convert.queue(key, data.items[:30])
        queue.set_partition(key, share=2, limit=50, rate="600/m")
    data.batch = block.id
    waiting(data)
    queue.lease(data.size // 100, "worker")
    queue.measure("worker", beat=True)


def many_tenants(data: Data) -> None:
    """Give each job its own tenant, after an hour in which as many have run."""
    items = [(f"user-{number}", item) for number, item in enumerate(data.items)]
    queue.put_each(scan.name, items)
    data.end(OutcomeKind.ACK, data.size)
    _repeat_statistics()
    data.ids = queue.put_each(scan.name, items)
    data.tenant = items[-1][0]
    queue.lease(10, "worker")


def _repeat_statistics() -> None:
    """Copy each tenant's latest sample to the earlier steps of the hour."""
    latest = {row["partition_key"]: row for row in PartitionSample.objects.order_by("at").values()}
    samples = [
        PartitionSample(**{**row, PartitionSample._meta.pk.name: None, "at": row["at"] - ago})
        for ago in (step * TENANT_STEP for step in range(1, HOUR // TENANT_STEP))
        for row in latest.values()
    ]
    PartitionSample.objects.bulk_create(samples, batch_size=500, ignore_conflicts=True)
