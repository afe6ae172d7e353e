"""A Prometheus collector and views.

Counters and histograms come from totals that are never pruned, so they never decrease. Gauges are
read from the store on each scrape, except that those of a large queue are reused for a few seconds.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import accumulate
from typing import Final

from django.contrib.auth.decorators import login_not_required
from django.http import HttpRequest, HttpResponse, HttpResponseForbidden
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from vtrr_django.conf import get_settings
from vtrr_django.conf.keys import MAX_METRICS_TENANTS
from vtrr_django.domain.http import basic
from vtrr_django.domain.job import QueueStats
from vtrr_django.execution.connections.web import outside_transactions
from vtrr_django.health.probe import Probe, ProbeSession
from vtrr_django.health.startable import startable_jobs
from vtrr_django.health.status import QUEUE_STATES, queue_state
from vtrr_django.health.views import VIEW_QUEUES, is_permitted_user
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import all_queues
from vtrr_django.queues.stats.counts import OTHER_TASKS, TaskCounts
from vtrr_django.queues.stats.histogram import BOUNDS, Histogram
from vtrr_django.queues.stats.reader import Totals

GAUGES: Final = {
    "vtrr_store_up": "1 if the database or Redis that holds the jobs is available, otherwise 0.",
    "vtrr_figures_up": "1 if the database that holds the statistics is available, otherwise 0.",
    "vtrr_queue_state": "1 for the queue's current state, otherwise 0.",
    "vtrr_queue_paused": "1 if the queue is paused, otherwise 0.",
    "vtrr_jobs_ready": "Jobs that are due, including those of paused and limited tenants.",
    "vtrr_jobs_startable": "Jobs that could start now if there were enough workers.",
    "vtrr_jobs_scheduled": "Jobs scheduled to run later.",
    "vtrr_jobs_waiting_for_lock": "Jobs that wait for a lock. They also count as scheduled.",
    "vtrr_jobs_leased": "Running jobs.",
    "vtrr_partitions_waiting": "Tenants that have ready jobs.",
    "vtrr_oldest_wait_seconds": "Age of the oldest ready job, or 0 if there is none.",
    "vtrr_outbox_jobs": "Finished jobs in Redis that have not been written to the history yet.",
    "vtrr_outbox_oldest_seconds": "Age of the oldest job in the outbox, or 0 if it is empty.",
    "vtrr_jobs_unsent": "Jobs that RELIABLE_ENQUEUE saved over 30 seconds ago, and has not sent.",
    "vtrr_workers_alive": "Workers seen in the last minute, except replaced processes.",
}


COUNTERS: Final = {
    "vtrr_leases_total": ("leases", "Leases granted to workers."),
    "vtrr_jobs_completed_total": ("completed", "Completed jobs."),
    "vtrr_jobs_failed_total": ("failed", "Jobs that failed and will not be retried."),
    "vtrr_jobs_retried_total": ("retried", "Attempts that ended in a retry."),
    "vtrr_jobs_snoozed_total": ("snoozed", "Attempts postponed without counting as a retry."),
    "vtrr_leases_released_total": ("released", "Leases released before the job finished."),
    "vtrr_leases_reclaimed_total": ("reclaimed", "Leases that expired and were reclaimed."),
    "vtrr_acks_refused_total": (
        "refused",
        "Job outcomes rejected because the worker no longer held the lease.",
    ),
}
"""Each metric's key in ``Totals.counts``, and its help text."""

HISTOGRAMS: Final = {
    "vtrr_job_wait_seconds": "Time from a job becoming ready until a worker leased it.",
    "vtrr_job_run_seconds": "Run time of each attempt.",
}

PARTITION_GAUGES: Final = {
    "vtrr_partition_ready": "Ready jobs per tenant.",
    "vtrr_partition_leased": "Running jobs per tenant.",
    "vtrr_partition_worker_seconds": "Worker time used per tenant in about the last hour.",
}

TASK_COUNTERS: Final = {
    "vtrr_task_completed_total": ("completed", "Completed jobs per task."),
    "vtrr_task_failed_total": ("failed", "Jobs per task that failed and will not be retried."),
    "vtrr_task_retried_total": ("retried", "Attempts per task that ended in a retry."),
}

OTHER: Final = "_other"
"""The label for all tenants or tasks without a series of their own."""

NONE: Final = "_none"
"""The label for the tenant ``""``, because Prometheus drops empty labels."""

MAX_LABEL_LENGTH: Final = 64

_RESERVED = re.compile(r"_+(other|none)")
_LE = [*map(floatToGoString, BOUNDS), "+Inf"]


class VTRRCollector(Collector):
    """Collect queue metrics on each scrape.

    If a store or database is unavailable, ``vtrr_store_up`` or ``vtrr_figures_up`` is 0 and the
    metrics that depend on it are omitted.

    Args:
        queues: The queues to include. Defaults to all configured queues.
        tenants: How many of each queue's busiest tenants get their own series, up to 100. Defaults
            to ``VTRR["METRICS_TENANTS"]``.

    Raises:
        ValueError: ``tenants`` is not an integer in that range.
    """

    def __init__(
        self, queues: Sequence[Queue] | None = None, *, tenants: int | None = None
    ) -> None:
        if tenants is not None and (
            type(tenants) is not int or not 0 <= tenants <= MAX_METRICS_TENANTS
        ):
            raise ValueError(
                f"tenants must be None or an integer from 0 to {MAX_METRICS_TENANTS}, not "
                f"{tenants!r}."
            )
        self._queues = queues
        self._tenants = tenants

    def describe(self) -> Iterable[Metric]:
        """Return the families without samples, so that registering runs no queries."""
        return Families(tenants=1, tasks=1)

    def collect(self) -> Iterable[Metric]:
        """Query the stores and return all metric families."""
        tenants = get_settings().metrics_tenants if self._tenants is None else self._tenants
        families = Families(tenants, get_settings().metrics_tasks)
        for probe in ProbeSession().probe_recent(
            all_queues() if self._queues is None else self._queues
        ):
            families.add(probe)
        return families


class Families:
    """The metric families of one scrape."""

    def __init__(self, tenants: int, tasks: int = 0) -> None:
        self._tenants = tenants
        self._tasks = tasks
        partitions = PARTITION_GAUGES if tenants else {}
        labels = {"vtrr_queue_state": ["queue", "state"]}
        self._gauges = {
            name: GaugeMetricFamily(name, text, labels=labels.get(name, ["queue"]))
            for name, text in GAUGES.items()
        }
        self._partitions = {
            name: GaugeMetricFamily(name, text, labels=["queue", "partition"])
            for name, text in partitions.items()
        }
        self._counters = {
            name: CounterMetricFamily(name, text, labels=["queue"])
            for name, (_, text) in COUNTERS.items()
        }
        self._histograms = {
            name: HistogramMetricFamily(name, text, labels=["queue"])
            for name, text in HISTOGRAMS.items()
        }
        self._task_counters = {
            counter: CounterMetricFamily(name, text, labels=["queue", "task"])
            for name, (counter, text) in TASK_COUNTERS.items()
        }
        self._task_runs = HistogramMetricFamily(
            "vtrr_task_run_seconds", "Run time of each attempt per task.", labels=["queue", "task"]
        )

    def __iter__(self) -> Iterator[Metric]:
        yield from self._gauges.values()
        yield from self._counters.values()
        yield from self._histograms.values()
        yield from self._partitions.values()
        if self._tasks:
            yield from (*self._task_counters.values(), self._task_runs)

    def add(self, probe: Probe) -> None:
        """Add the samples of one queue."""
        queue, depth, totals = probe.queue.name, probe.stats, probe.totals
        if depth is not None:
            self._add_depth(queue, depth)
            startable = startable_jobs(probe, depth)
            if not probe.error:
                self._set("vtrr_jobs_startable", queue, startable)
            if (held := probe.held_jobs) is not None:
                self._set("vtrr_jobs_waiting_for_lock", queue, held)
            if self._tenants:
                self._add_partitions(probe, depth)
        if totals is not None:
            self._add_totals(queue, totals)
            if self._tasks:
                read = partial(probe.queue.figures.tasks, None)
                self._add_tasks(queue, probe.query_database(read, "reading task statistics") or {})
        if (unsent := probe.unsent) is not None:
            self._set("vtrr_jobs_unsent", queue, unsent.jobs)
        if probe.worker_count is not None:
            self._set("vtrr_workers_alive", queue, probe.worker_count)
        # These come last because an outage may have started during the scrape.
        current = queue_state(probe)
        for state in QUEUE_STATES:
            self._gauges["vtrr_queue_state"].add_metric([queue, state], state == current)
        self._set("vtrr_store_up", queue, not probe.error)
        self._set("vtrr_figures_up", queue, not probe.history_error)

    def _set(self, name: str, queue: str, value: float) -> None:
        self._gauges[name].add_metric([queue], value)

    def _add_depth(self, queue: str, depth: QueueStats) -> None:
        self._set("vtrr_queue_paused", queue, depth.paused)
        self._set("vtrr_jobs_ready", queue, depth.ready)
        self._set("vtrr_jobs_scheduled", queue, depth.scheduled)
        self._set("vtrr_jobs_leased", queue, depth.leased)
        self._set("vtrr_partitions_waiting", queue, depth.partitions_waiting)
        self._set("vtrr_oldest_wait_seconds", queue, depth.oldest_wait_seconds)
        if depth.outbox is not None:
            self._set("vtrr_outbox_jobs", queue, depth.outbox)
            self._set("vtrr_outbox_oldest_seconds", queue, depth.outbox_seconds)

    def _add_totals(self, queue: str, totals: Totals) -> None:
        for name, (counter, _) in COUNTERS.items():
            self._counters[name].add_metric([queue], totals.counts[counter])
        for name, histogram in zip(HISTOGRAMS, (totals.waits, totals.runs), strict=True):
            _add_histogram(self._histograms[name], [queue], histogram)

    def _add_tasks(self, queue: str, tasks: dict[str, TaskCounts]) -> None:
        # The others are omitted. Their sum would decrease when one of them became busier.
        for name in sorted(tasks, key=lambda name: (-tasks[name].attempts, name))[: self._tasks]:
            labels = [queue, OTHER if name == OTHER_TASKS else _escape_reserved(name)]
            for counter, family in self._task_counters.items():
                family.add_metric(labels, getattr(tasks[name], counter))
            _add_histogram(self._task_runs, labels, tasks[name].runs)

    def _add_partitions(self, probe: Probe, depth: QueueStats) -> None:
        busiest = probe.tenants(limit=self._tenants)
        if probe.error:
            return
        ready, leased, seconds = self._partitions.values()
        queue = probe.queue.name
        _add_tenants(
            ready, queue, {tenant.partition_key: tenant.ready for tenant in busiest}, depth.ready
        )
        _add_tenants(
            leased, queue, {tenant.partition_key: tenant.leased for tenant in busiest}, depth.leased
        )
        keys = [tenant.partition_key for tenant in busiest]
        usage = probe.query_database(
            lambda: probe.queue.figures.worker_seconds(keys), "calculating worker time"
        )
        if usage is not None and not probe.history_error:
            by_key, total = usage
            _add_tenants(seconds, queue, {key: by_key.get(key, 0.0) for key in keys}, total)


def _add_histogram(family: HistogramMetricFamily, labels: list[str], histogram: Histogram) -> None:
    buckets = list(zip(_LE, accumulate(map(float, histogram.counts)), strict=True))
    family.add_metric(labels, buckets, histogram.total)


def _add_tenants(
    family: GaugeMetricFamily, queue: str, values: dict[str, float], total: float
) -> None:
    """Add a sample for each tenant, and one for the remainder of ``total``."""
    labelled: dict[str, float] = {}
    for key, value in values.items():
        label = tenant_label(key)
        labelled[label] = labelled.get(label, 0) + value
    # The total comes from a separate query, so it can be lower than the sum.
    labelled[OTHER] = max(0, total - sum(values.values()))
    for label, value in labelled.items():
        family.add_metric([queue, label], value)


def tenant_label(partition_key: str) -> str:
    """Return the label of a tenant: its name, unless that is reserved, empty or very long."""
    if not partition_key:
        return NONE
    if len(partition_key) > MAX_LABEL_LENGTH:
        digest = hashlib.sha256(partition_key.encode()).hexdigest()[:16]
        return f"{partition_key[:MAX_LABEL_LENGTH]}~{digest}"
    return _escape_reserved(partition_key)


def _escape_reserved(label: str) -> str:
    return f"_{label}" if _RESERVED.fullmatch(label) else label


@login_not_required
@outside_transactions
@never_cache
@require_safe
def metrics(request: HttpRequest) -> HttpResponse:
    """Return the metrics of all queues in the format that the scraper accepts.

    A request needs ``VTRR["SECRET"]`` as its Basic authentication password, or a staff user with
    the view_queuestate permission. Other requests get HTTP 403.
    """
    header = request.headers.get("Authorization", "").encode("latin-1", "replace")
    if basic.has_password(header, get_settings().secrets) or is_permitted_user(request):
        return public_metrics(request)
    return HttpResponseForbidden(
        "Send VTRR['SECRET'] as the Basic authentication password, or log in as a staff user with "
        f"the {VIEW_QUEUES} permission.\n",
        content_type="text/plain",
    )


@login_not_required
@outside_transactions
@never_cache
@require_safe
def public_metrics(request: HttpRequest) -> HttpResponse:
    """Return the same metrics as :func:`metrics`, without authentication."""
    encode, content_type = choose_encoder(request.headers.get("Accept", ""))
    return HttpResponse(encode(VTRRCollector()), content_type=content_type)
