"""The plots of a queue: which figures they show, and how to read them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from django.utils.safestring import SafeString
from django.utils.translation import gettext

from vtrr_django.admin import plots
from vtrr_django.admin.markup import clock, duration, number, percent
from vtrr_django.admin.plots import REST_CLASS, Bar, Plot, Series, colour
from vtrr_django.admin.tenant_names import TenantNames
from vtrr_django.admin.tenants import Row
from vtrr_django.stats.reader import REST, Minute, Tenant
from vtrr_django.stats.writer import TOP_BACKLOGS

LINES: Final = 6
"""Partitions that have a colour of their own over time."""

BARS: Final = 10
"""Partitions that have a bar."""


def shown(partition_key: str, names: TenantNames) -> str:
    """Return a tenant's label in a chart."""
    return gettext("Other tenants") if partition_key == REST else names.label(partition_key)


def tenant_keys(
    minutes: Sequence[Minute], rows: Sequence[Row], past: Mapping[str, Tenant]
) -> list[str]:
    """Return the keys of the tenants that the charts show."""
    keys = [
        *_largest_backlogs(minutes),
        *_longest_waits(past),
        *(row.key for row in _busiest(rows)[:BARS]),
    ]
    return [key for key in keys if key != REST]


def _largest_backlogs(minutes: Sequence[Minute]) -> list[str]:
    sums: Counter[str] = Counter()
    for minute in minutes:
        sums.update(minute.waiting)
    return sorted(sums, key=lambda key: (-sums[key], key))[:LINES]


def _longest_waits(past: Mapping[str, Tenant]) -> list[str]:
    keys = (key for key, one in past.items() if one.waits)
    return sorted(keys, key=lambda key: (-(past[key].waits.quantile(0.95) or 0.0), key))[:BARS]


def _busiest(rows: Sequence[Row]) -> list[Row]:
    return sorted((row for row in rows if row.used), key=lambda row: (-(row.used or 0), row.key))


def _ended(minutes: Sequence[Minute]) -> list[Series]:
    return [
        Series(
            label=gettext("Completed"), values=[one.completed for one in minutes], css="vtrr-s1"
        ),
        Series(label=gettext("Failed"), values=[one.failed for one in minutes], css="vtrr-bad"),
    ]


def throughput_in_words(minutes: Sequence[Minute]) -> str:
    """Return what the plots of the throughput show."""
    completed, failed = sum(m.completed for m in minutes), sum(m.failed for m in minutes)
    most = max((m.completed + m.failed for m in minutes), default=0)
    return gettext("Completed: %(completed)s. Failed: %(failed)s. Peak: %(peak)s per minute.") % {
        "completed": number(completed),
        "failed": number(failed),
        "peak": number(most),
    }


def small_throughput(ident: str, minutes: Sequence[Minute]) -> SafeString:
    """Return the throughput of the last hour as a small plot."""
    told = throughput_in_words(minutes)
    return plots.spark(ident, gettext("Jobs finished per minute"), told, _ended(minutes))


def throughput(minutes: Sequence[Minute]) -> Plot:
    """Return how many jobs ended, minute by minute."""
    return plots.columns(
        "throughput",
        gettext("Jobs finished per minute"),
        throughput_in_words(minutes),
        [clock(one.at) for one in minutes],
        _ended(minutes),
    )


def waiting(minutes: Sequence[Minute], names: TenantNames) -> Plot:
    """Return how many jobs were ready, minute by minute: the longest lines, and the rest."""
    longest = _largest_backlogs(minutes)
    series = [
        Series(
            label=shown(key, names),
            values=[_waited(minute, key) for minute in minutes],
            css=colour(index),
        )
        for index, key in enumerate(longest)
    ]
    rest = [
        None if m.ready is None else max(0, m.ready - sum(m.waiting.get(k, 0) for k in longest))
        for m in minutes
    ]
    if any(rest) or not series:
        label = shown(REST, names) if series else gettext("All tenants")
        series.append(Series(label=label, values=rest, css=REST_CLASS))
    return plots.columns(
        "waiting",
        gettext("Backlog by tenant"),
        gettext("Ready jobs for the busiest tenants. Gaps mean no data."),
        [clock(one.at) for one in minutes],
        series,
    )


def _waited(minute: Minute, key: str) -> int | None:
    """Return how many jobs of a partition were ready; None: nobody looked, or kept it."""
    if minute.ready is None:
        return None
    rest = None if len(minute.waiting) >= TOP_BACKLOGS else 0
    return minute.waiting.get(key, rest)


def waits(past: Mapping[str, Tenant], names: TenantNames) -> Plot:
    """Return how long jobs waited: the partitions that waited longest."""
    bars = []
    for key in _longest_waits(past):
        tenant = past[key]
        p95 = tenant.waits.quantile(0.95) or 0.0
        p50 = tenant.waits.quantile(0.5) or 0.0
        bars.append(
            Bar(
                label=shown(key, names),
                value=p95,
                inner=p50,
                text=f"{duration(p50)} / {duration(p95)}",
                cells=[duration(p50), duration(p95), number(tenant.waits.count)],
            )
        )
    return plots.lying(
        "waits",
        gettext("Wait time by tenant"),
        gettext("How long jobs were ready before they started."),
        bars,
        [gettext("Tenant"), gettext("Median"), gettext("95th percentile"), gettext("Jobs")],
        legend=[("vtrr-s1", gettext("Median")), ("vtrr-s1 vtrr-outer", gettext("95th percentile"))],
    )


def work(rows: Sequence[Row], past: Mapping[str, Tenant], names: TenantNames) -> Plot:
    """Return who had the workers, beside what each partition's share is due."""
    total = sum(one.worker_seconds for one in past.values())
    busy = _busiest(rows)
    bars = [
        _work(shown(r.key, names), r.past.worker_seconds, r.used or 0.0, r.due) for r in busy[:BARS]
    ]
    seconds = total - sum(r.past.worker_seconds for r in busy[:BARS])
    if bars and seconds > 0.0005 * total:
        due = sum(r.due or 0.0 for r in busy[BARS:])
        exact = REST not in past
        bars.append(
            _work(shown(REST, names), seconds, seconds / total, due if exact else None, REST_CLASS)
        )
    return plots.lying(
        "work",
        gettext("Worker time by tenant"),
        gettext("A tenant can exceed its fair share when others need less."),
        bars,
        [
            gettext("Tenant"),
            gettext("Worker time used"),
            gettext("Fair share"),
            gettext("Duration"),
        ],
        legend=[("vtrr-s1", gettext("Worker time used")), ("vtrr-mark", gettext("Fair share"))],
    )


def _work(label: str, seconds: float, used: float, due: float | None, css: str = "vtrr-s1") -> Bar:
    return Bar(
        label=label,
        value=used,
        mark=due,
        text=f"{percent(used)} / {percent(due)}",
        cells=[percent(used), percent(due), duration(seconds)],
        css=css,
    )
