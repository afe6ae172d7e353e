"""What the processes of these tests do; see ``tests.races.processes``."""

from __future__ import annotations

from tests.queues.stats.jobs import LEASE_SECONDS, end, lease
from tests.races.child import Part
from tests.races.waiting import until
from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import Store
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.queues.stats.counts import Counts
from vtrr_django.queues.stats.recorder import Recorder
from vtrr_django.queues.stats.writer import StatsReport, Writer


def did(*partition_keys: str, worker_id: str = "w") -> Counts:
    """Return what a process counts that ran one job of each partition."""
    recorder = Recorder()
    jobs = [lease(key, waited=1.0) for key in partition_keys]
    recorder.leased(jobs, worker_id, LEASE_SECONDS)
    recorder.finished([end(job, runtime=2.0) for job in jobs], [True] * len(jobs))
    return recorder.take()


def add(stats_writer: Writer, report: StatsReport) -> int | None:
    """Add what is told, however long the others are at it without a pause."""

    def attempt() -> list[int | None]:
        try:
            return [stats_writer.add(report)]
        except StoreUnavailable:
            return []

    return until(attempt, "the others to let go")[0]


def hold_writer_lock(part: Part) -> None:
    """Lock what writers of figures lock, and stay there."""
    stats_writer = Writer(part.queue.name, Store(part.queue.config.database))

    def work(cursor: Cursor) -> None:
        assert stats_writer._add(cursor, StatsReport(counted=did("stopped"), holding={}))
        part.say("locked")
        part.wait_for("go on")

    stats_writer.store.transact(work)
