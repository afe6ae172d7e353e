"""The ``vtrr_resume`` command."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from vtrr_django.domain.calls.all_tenants import or_all
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.management.commands._base import (
    TenantCommand,
    describe_backlog,
    describe_scope,
    describe_throttle,
)
from vtrr_django.queues.queue import Queue, get_queue


class Command(TenantCommand):
    """Resume a queue or one tenant."""

    progress = ("", "resumed")
    help = (
        "Resumes a paused or throttled queue or tenant. Resuming a queue does not resume tenants "
        "that were paused or throttled individually. Rates still apply."
    )

    def handle(self, *args: Any, **options: Any) -> None:
        queue, key = self.select(options)
        queue.resume(or_all(key))
        self.info(f"Resumed {describe_scope(key, queue)}. {describe_backlog(queue, key)}", options)
        with suppress(StoreUnavailable):  # Resuming succeeded, and these hints are optional.
            for hint in _queue_hints(queue) if key is None else _tenant_hints(queue, key):
                self.info(hint, options)


def _tenant_hints(queue: Queue, key: str) -> Iterator[str]:
    """Yield what still holds back a tenant's jobs."""
    stats = queue.engine.depth()
    if state := "paused" if stats.paused else describe_throttle(stats):
        yield (
            f"Queue {queue.name} is still {state}. To resume it, run vtrr_resume without "
            "--partition."
        )
    for tenant in queue.partitions(key):
        if tenant.rate:
            yield f"The tenant's rate of {tenant.rate} still applies."


def _queue_hints(queue: Queue) -> Iterator[str]:
    """Yield what still holds back the jobs of a queue, and of those that share its rate."""
    held = [t for t in queue.partitions() if t.ready and (t.paused or describe_throttle(t))]
    if held:
        states = sorted({"paused" if tenant.paused else "throttled" for tenant in held})
        yield (
            f"Some tenants are still {' or '.join(states)}. List them with vtrr_stats "
            "--partitions, and resume each with --partition."
        )
    if (rate := queue.config.rate) is not None:
        yield f"The queue's rate of {rate.rate} still applies."
        for name in rate.queues:
            if throttle := describe_throttle(get_queue(name).engine.depth()):
                yield f"Queue {name} shares the rate, and is still {throttle}."
