"""Choose the data for a queue's charts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from django.utils.translation import gettext

from vtrr_django.admin import markup
from vtrr_django.admin.markup import duration, number, percent
from vtrr_django.admin.plots import Bar, Plot, Series
from vtrr_django.admin.queues.tenant_rows import TenantRow
from vtrr_django.admin.tenant_names import TenantNames
from vtrr_django.domain.job import PartitionStats
from vtrr_django.queues.stats.counts import OTHER_TENANTS, TenantCounts
from vtrr_django.queues.stats.reader import Minute
from vtrr_django.queues.stats.writer import TOP_BACKLOGS

MAX_SERIES: Final = 6  # Each needs a colour in admin.css.
MAX_BARS: Final = 10


def with_current_backlog(
    minutes: Sequence[Minute], ready: int, busiest: Sequence[PartitionStats]
) -> Sequence[Minute]:
    """Put the current backlog in the last minute, if its sample is missing or smaller."""
    if not minutes or ready <= (minutes[-1].ready or 0):
        return minutes
    waiting = {tenant.partition_key: tenant.ready for tenant in busiest[:TOP_BACKLOGS]}
    return [*minutes[:-1], replace(minutes[-1], ready=ready, waiting=waiting)]


def tenant_keys(
    minutes: Sequence[Minute], rows: Sequence[TenantRow], last_hour: Mapping[str, TenantCounts]
) -> list[str]:
    """Return the keys of the tenants that the charts show."""
    busiest = [row.key for row in _busiest(rows)[:MAX_BARS]]
    keys = [*_largest_backlogs(minutes), *_longest_waits(last_hour), *busiest]
    return [key for key in keys if key != OTHER_TENANTS]


def _label(key: str, names: TenantNames) -> str:
    return gettext("Other tenants") if key == OTHER_TENANTS else names.short(key)


def _largest_backlogs(minutes: Sequence[Minute]) -> list[str]:
    sums: Counter[str] = Counter()
    for minute in minutes:
        sums.update(minute.waiting)
    return sorted(sums, key=lambda key: (-sums[key], key))[:MAX_SERIES]


def _longest_waits(last_hour: Mapping[str, TenantCounts]) -> list[str]:
    p95 = {key: tenant.waits.quantile(0.95) for key, tenant in last_hour.items() if tenant.waits}
    return sorted(p95, key=lambda key: (-(p95[key] or 0.0), key))[:MAX_BARS]


def _busiest(rows: Sequence[TenantRow]) -> list[TenantRow]:
    return sorted((row for row in rows if row.used), key=lambda row: (-(row.used or 0), row.key))


def _throughput(id: str, minutes: Sequence[Minute]) -> tuple[Plot, list[Series]]:
    completed, failed = [m.completed for m in minutes], [m.failed for m in minutes]
    text = gettext("Completed: %(completed)s. Failed: %(failed)s. Peak: %(peak)s per minute.") % {
        "completed": number(sum(completed)),
        "failed": number(sum(failed)),
        "peak": number(max((m.completed + m.failed for m in minutes), default=0)),
    }
    series = [
        Series(gettext("Completed"), completed, "vtrr-s1"),
        Series(gettext("Failed"), failed, "vtrr-bad"),
    ]
    return Plot(id, gettext("Jobs finished per minute"), text), series


def throughput_sparkline(id: str, minutes: Sequence[Minute]) -> str:
    """Return a small SVG of the jobs finished per minute."""
    plot, series = _throughput(id, minutes)
    return plot.sparkline(series)


def throughput(minutes: Sequence[Minute]) -> Plot:
    """Chart the jobs finished per minute."""
    plot, series = _throughput("throughput", minutes)
    return plot.columns([markup.clock(minute.at) for minute in minutes], series)


def backlog(minutes: Sequence[Minute], names: TenantNames) -> Plot:
    """Chart the ready jobs per minute, for the largest backlogs and for all others together."""
    keys = _largest_backlogs(minutes)
    series = [
        Series(_label(key, names), [_ready(minute, key) for minute in minutes], f"vtrr-s{index}")
        for index, key in enumerate(keys, 1)
    ]
    rest = [
        None if m.ready is None else max(0, m.ready - sum(m.waiting.get(key, 0) for key in keys))
        for m in minutes
    ]
    if any(rest) or not series:
        label = _label(OTHER_TENANTS, names) if series else gettext("All tenants")
        series.append(Series(label, rest, "vtrr-rest"))
    text = gettext("Ready jobs for the busiest tenants. Gaps mean no data.")
    plot = Plot("waiting", gettext("Backlog by tenant"), text)
    return plot.columns([markup.clock(minute.at) for minute in minutes], series)


def _ready(minute: Minute, key: str) -> int | None:
    """Return a tenant's backlog, or None if it wasn't sampled or was too small to be saved."""
    if minute.ready is None:
        return None
    return minute.waiting.get(key, None if len(minute.waiting) >= TOP_BACKLOGS else 0)


def wait_time(last_hour: Mapping[str, TenantCounts], names: TenantNames) -> Plot:
    """Chart the wait time of the tenants that waited longest."""
    bars = []
    for key in _longest_waits(last_hour):
        waits = last_hour[key].waits
        p50, p95 = waits.quantile(0.5) or 0.0, waits.quantile(0.95) or 0.0
        cells = [duration(p50), duration(p95), number(waits.count)]
        bars.append(Bar(_label(key, names), p95, cells, inner=p50))
    text = gettext("How long jobs were ready before they started.")
    plot = Plot("waits", gettext("Wait time by tenant"), text)
    median, percentile = gettext("Median"), gettext("95th percentile")
    plot.headers = [gettext("Tenant"), median, percentile, gettext("Jobs")]
    plot.legend = [("vtrr-s1", median), ("vtrr-s1 vtrr-outer", percentile)]
    return plot.bars(bars)


def worker_time(
    rows: Sequence[TenantRow], last_hour: Mapping[str, TenantCounts], names: TenantNames
) -> Plot:
    """Chart each tenant's worker time against its fair share."""
    total = sum(tenant.worker_seconds for tenant in last_hour.values())

    def bar(key: str, seconds: float, fair_share: float | None, css: str) -> Bar:
        cells = [percent(seconds / total), percent(fair_share), duration(seconds)]
        return Bar(_label(key, names), seconds / total, cells, mark=fair_share, css=css)

    busiest = _busiest(rows)
    top, others = busiest[:MAX_BARS], busiest[MAX_BARS:]
    bars = [bar(row.key, row.last_hour.worker_seconds, row.fair_share, "vtrr-s1") for row in top]
    rest = total - sum(row.last_hour.worker_seconds for row in top)
    if bars and rest > 0.0005 * total:
        # The shares of tenants whose statistics were combined are unknown.
        share = None if OTHER_TENANTS in last_hour else sum(row.fair_share or 0.0 for row in others)
        bars.append(bar(OTHER_TENANTS, rest, share, "vtrr-rest"))
    text = gettext("A tenant can exceed its fair share when others need less.")
    plot = Plot("work", gettext("Worker time by tenant"), text)
    used, fair = gettext("Worker time used"), gettext("Fair share")
    plot.headers = [gettext("Tenant"), used, fair, gettext("Duration")]
    plot.legend = [("vtrr-s1", used), ("vtrr-mark", fair)]
    return plot.bars(bars)
