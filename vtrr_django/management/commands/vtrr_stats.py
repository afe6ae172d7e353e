"""Show the job counts and state of each queue."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from typing import Any

from django.core.management.base import CommandError, CommandParser
from django.core.serializers.json import DjangoJSONEncoder
from django.db import Error as DatabaseFailure

from vtrr_django.domain.job import PartitionStats
from vtrr_django.domain.settings.config import QueueRate
from vtrr_django.exceptions import StoreUnavailable, VTRRError
from vtrr_django.health.probe import Probe, ProbeSession
from vtrr_django.health.status import queue_state, tenant_state
from vtrr_django.health.stores import unsent_warning
from vtrr_django.management.commands._base import MultiQueueRunner, QueueCommand
from vtrr_django.management.commands._messages import (
    describe_recovery,
    describe_throttle,
    display_key,
    quoted,
)
from vtrr_django.management.commands._options import (
    Repeatable,
    add_queues_argument,
    add_tenant_argument,
    seconds_argument,
    select_queues,
    select_tenants,
    values_of,
)
from vtrr_django.management.commands._table import table
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.reports import orphans
from vtrr_django.queues.stats.durations import duration

DEFAULT_WATCH, MAX_WATCH = 2.0, 86_400
CLEAR = "\x1b[H\x1b[2J"

_OUTAGE_ERRORS = (VTRRError, DatabaseFailure)

QUEUE_HEADERS = (
    *("queue", "ready", "scheduled", "running", "failed", "completed"),
    *("tenants waiting", "oldest wait", "state"),
)
TENANT_HEADERS = (
    *("tenant", "ready", "scheduled", "running", "share", "limit", "oldest wait", "state"),
)


class Command(QueueCommand):
    """Print the counts of queues and their tenants."""

    durations = ("watch",)
    help = (
        'Shows the job counts of each queue. "Tenants waiting" counts tenants with ready jobs, and '
        '"oldest wait" is the age of the oldest ready job. Orphaned jobs are also listed, unless '
        "you use --queue, --json or --watch. Exits with status 1 if a queue is unavailable."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        add_queues_argument(parser)
        parser.add_argument(
            "--tenants",
            dest="partitions",
            action="store_true",
            help="Also list up to 1,000 tenants per queue, most ready jobs first.",
        )
        add_tenant_argument(
            parser, "List only this tenant below the queues' totals. Can be repeated.", alias=False
        )
        # --partition is an abbreviation of this, so it works both with and without a key.
        parser.add_argument(
            "--partitions",
            action=Repeatable,
            nargs="?",
            const=True,
            metavar="KEY",
            help="An alias of --tenants, or of --tenant if it has a key.",
        )
        output = parser.add_mutually_exclusive_group()
        output.add_argument(
            "--json",
            action="store_true",
            help="Print JSON, including recently completed and failed jobs. Default: a table.",
        )
        output.add_argument(
            "--watch",
            nargs="?",
            type=seconds_argument,
            const=DEFAULT_WATCH,
            metavar="SECONDS",
            help=(
                "Refresh every SECONDS (such as 30s or 5m, or 2 if omitted) until you press "
                "Ctrl-C. Default: print once."
            ),
        )

    def handle(self, *args: Any, **options: Any) -> None:
        queues = select_queues(options["queue"])
        partitions, watch = options["partitions"], options["watch"]
        aliased = [one for one in values_of(partitions) if isinstance(one, str)]
        keys = select_tenants([*aliased, *values_of(options.get("partition"))] or None)
        for key in keys:
            self.warn_if_unknown_everywhere(MultiQueueRunner(queues), key, options)
        load = partial(_load, queues, keys, partitions=bool(partitions or keys))
        if options["json"]:
            results = load()
            data = [result.as_dict() for result in results]
            self.stdout.write(json.dumps(data, cls=DjangoJSONEncoder, indent=2))
            _raise_errors(results)
        elif watch is None:
            results = load()
            self.stdout.write(_report(results))
            if options["queue"] is None:
                for sentence in orphans.warnings(orphans.find(queues)):
                    self.stdout.write(f"\n{sentence}")
            _raise_errors(results)
        elif not 0 < watch <= MAX_WATCH:
            raise CommandError(
                f"--watch must be greater than 0 and at most {MAX_WATCH:,} seconds, not {watch:g}."
            )
        else:
            self._watch(load, watch)

    def _watch(self, load: Callable[[], list[_Result]], seconds: float) -> None:
        clear = CLEAR if self.stdout.isatty() else ""
        try:
            while True:
                report = _report(load())
                self.stdout.write(f"{clear}{time.strftime('%X')}\n{report}\n")
                self.stdout.flush()
                time.sleep(seconds)
        except KeyboardInterrupt:
            return


@dataclass(slots=True)
class _Result:
    """The data that could be loaded for a queue."""

    name: str
    rate: QueueRate | None
    keys: Sequence[str]
    rate_limited_until: datetime | None = None
    state: str = ""
    throttle: str = ""
    recovery: str = ""
    unsent: int | None = None
    unsent_warning: str = ""
    stats: dict[str, Any] = field(default_factory=dict)
    partitions: list[PartitionStats] | None = None
    error: VTRRError | DatabaseFailure | None = None

    def as_dict(self) -> dict[str, Any]:
        rate = self.rate and self.rate.rate.text
        data = {"queue": self.name, **self.stats, "state": self.state, "rate": rate}
        if self.rate is not None:
            data["rate_limited_until"] = self.rate_limited_until
        if self.unsent is not None:
            data["unsent"] = self.unsent
        if self.partitions is not None:
            data["partitions"] = [
                asdict(tenant) | {"state": tenant_state(tenant)} for tenant in self.partitions
            ]
        if self.error is not None:
            data["error"] = str(self.error).strip()
        return data


def _load(queues: Sequence[Queue], keys: Sequence[str], *, partitions: bool) -> list[_Result]:
    """Load each queue. If there is nothing to show, raise the first error."""
    session = ProbeSession()  # This also replaces connections that broke during --watch.
    found = [_load_queue(Probe(queue, session), keys, partitions=partitions) for queue in queues]
    if not any(one.stats or one.unsent for one in found) and (error := found[0].error) is not None:
        raise error
    return found


def _load_queue(probe: Probe, keys: Sequence[str], *, partitions: bool) -> _Result:
    result = _Result(probe.queue.name, probe.queue.config.rate, keys)
    try:
        result.stats = probe.queue.stats()
    except _OUTAGE_ERRORS as error:
        result.error = error
        if (depth := probe.stats) is not None:  # Only the history is unavailable.
            result.stats = {
                "ready": depth.ready,
                "scheduled": depth.scheduled,
                "claimed": depth.leased,
                "partitions_waiting": depth.partitions_waiting,
                "oldest_wait_seconds": depth.oldest_wait_seconds,
                "paused": depth.paused,
            }
    result.state = queue_state(probe)
    result.throttle = describe_throttle(probe.stats) if probe.stats else ""
    result.recovery = describe_recovery(result.name, probe.stats) if probe.stats else ""
    result.rate_limited_until = _rate_limited_until(probe)
    if probe.unsent is not None:
        result.unsent, result.unsent_warning = probe.unsent.jobs, unsent_warning(probe)
    if probe.error:
        result.error = result.error or StoreUnavailable(probe.error)
    if partitions and result.stats:
        try:
            selected: Sequence[str | None] = keys or [None]
            result.partitions = [one for key in selected for one in probe.queue.partitions(key)]
        except _OUTAGE_ERRORS as error:
            result.error = result.error or error
    return result


def _rate_limited_until(probe: Probe) -> datetime | None:
    """Return when the queue's ``RATE`` lets the next job start, or None if it does now."""
    if probe.stats is None or (limiter := probe.queue.limits.limiter) is None:
        return None
    unthrottled = replace(probe.stats, available_at=None)
    stats = probe.query_database(partial(limiter.add_status, unthrottled), "reading the rate")
    if stats and stats.available_at and stats.available_at > (stats.now or datetime.now(UTC)):
        return stats.available_at
    return None


def _raise_errors(results: Sequence[_Result]) -> None:
    errors = [
        f"Queue {result.name}: {str(result.error).strip()}" for result in results if result.error
    ]
    if errors:
        raise CommandError("\n".join(errors))


def _report(results: Sequence[_Result]) -> str:
    parts = [table(QUEUE_HEADERS, [_queue_row(result) for result in results])]
    for result in results:
        if result.partitions is not None:
            parts += _partition_reports(result.name, result.keys, result.partitions)
    if limits := [line for result in results for line in _describe_limits(result)]:
        parts.append("\n".join(limits))
    parts += [result.unsent_warning for result in results if result.unsent_warning]
    return "\n\n".join(parts)


def _describe_limits(result: _Result) -> Iterator[str]:
    """Yield the queue's rate, and the throttles of the queue and its listed tenants."""
    if result.rate is not None:
        others = ", ".join(name for name in result.rate.queues if name != result.name)
        shared = others and f", shared with {others}"
        yield f"Queue {result.name} has a rate of {result.rate.rate}{shared}."
    if end := result.rate_limited_until:
        yield f"Queue {result.name} is rate limited until {end:%Y-%m-%d %H:%M:%S} UTC."
    if result.recovery:
        yield result.recovery
    elif result.throttle:
        yield f"Queue {result.name} is {result.throttle}. To end that, run vtrr_resume."
    for tenant in result.partitions or ():
        if throttle := describe_throttle(tenant):
            yield (
                f"Tenant {quoted(tenant.partition_key)} in queue {result.name} is {throttle}. To "
                "end that, run vtrr_resume with --tenant."
            )


def _queue_row(result: _Result) -> list[object]:
    stats = result.stats
    state = result.state.replace("_", " ")
    if stats and "failed" not in stats:
        state += ", history unavailable"
    return [
        result.name,
        *(stats.get(key, "-") for key in ("ready", "scheduled", "claimed", "failed", "completed")),
        stats.get("partitions_waiting", "-"),
        _wait(stats["oldest_wait_seconds"] if stats.get("ready") else None),
        state,
    ]


def _partition_reports(
    name: str, keys: Sequence[str], found: Sequence[PartitionStats]
) -> Iterator[str]:
    if found:
        yield _partition_table(name, found)
    elif not keys:
        yield f"Queue {name} has no tenants with jobs or settings."
    for key in keys:
        if all(tenant.partition_key != key for tenant in found):
            yield f"Tenant {quoted(key)} has no waiting or running jobs in queue {name}."


def _partition_table(name: str, found: Sequence[PartitionStats]) -> str:
    headers, rows = list(TENANT_HEADERS), [_partition_row(tenant) for tenant in found]
    if any(tenant.rate for tenant in found):
        column = headers.index("limit") + 1
        headers.insert(column, "rate")
        for row, tenant in zip(rows, found, strict=True):
            row.insert(column, tenant.rate or "-")
    return f"Queue {name}\n" + table(headers, rows)


def _partition_row(tenant: PartitionStats) -> list[object]:
    oldest = tenant.oldest_ready_at
    return [
        display_key(tenant.partition_key),
        tenant.ready,
        tenant.scheduled,
        tenant.leased,
        tenant.share,
        "-" if tenant.limit is None else f"{tenant.limit:,}",
        _wait(None if oldest is None else (datetime.now(UTC) - oldest).total_seconds()),
        tenant_state(tenant).replace("_", " "),
    ]


def _wait(seconds: float | None) -> str:
    return "-" if seconds is None else duration(max(0.0, seconds))
