"""Point out a tenant whose long jobs take most of the worker time under ``COST="weight"``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from django.utils.html import format_html
from django.utils.translation import gettext

from vtrr_django.admin.markup import percent
from vtrr_django.admin.queues.tenant_rows import TenantRow
from vtrr_django.admin.tenant_names import TenantNames

_FACTOR: Final = 3
"""How many times as much time for its share, and for each job, counts as far more."""

_MIN_SECONDS: Final = 5.0
"""Less worker time, or a shorter wait, is not worth a note."""


class Imbalance(NamedTuple):
    """The tenant that takes the time, and the one that has waited longest for it."""

    taker: TenantRow
    waiter: TenantRow

    def note(self, names: TenantNames) -> str:
        return format_html(
            gettext(
                "Tenant {taker} used {taken} of the last hour's worker time, while {waiter} used "
                "{used} and is waiting. Their jobs take turns, however long they run. To share the "
                'time instead, set "COST": "runtime" in the VTRR setting.'
            ),
            taker=names.html(self.taker.key),
            taken=percent(self.taker.used),
            waiter=names.html(self.waiter.key),
            used=percent(self.waiter.used),
        )


def find_imbalance(rows: Sequence[TenantRow]) -> Imbalance | None:
    """Find a busy tenant that is far ahead of a waiting one, because its jobs are longer."""
    active = [row for row in rows if row.used and (row.stats.candidate or row.stats.leased)]
    taker = max(active, key=_per_share, default=None)
    if taker is None or taker.last_hour.worker_seconds < _MIN_SECONDS:
        return None
    waiters = [
        row
        for row in active
        if row.stats.candidate
        and (row.oldest_wait or 0.0) >= _MIN_SECONDS
        and _FACTOR * _per_share(row) <= _per_share(taker)
        and _FACTOR * _per_job(row) <= _per_job(taker)
    ]
    waiter = max(waiters, key=lambda row: row.oldest_wait or 0.0, default=None)
    return waiter and Imbalance(taker, waiter)


def _per_share(row: TenantRow) -> float:
    return row.last_hour.worker_seconds / row.stats.share


def _per_job(row: TenantRow) -> float:
    """Leases would include the jobs that were prefetched and released."""
    ended = row.last_hour.completed + row.last_hour.failed + row.last_hour.retried
    return row.last_hour.worker_seconds / max(1, ended)
