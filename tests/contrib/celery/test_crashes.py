"""Celery workers that are stopped or started late."""

import pytest

from tests.races.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")


def test_warm_shutdown_finishes_the_running_job_and_leaves_a_trigger(open_site):
    with open_site("sqlite", "redis", {"plain": {"DRAIN_SECONDS": 600}}) as site:
        flag, queue = site.flag(), site.queue("plain")
        running = site.enqueue("plain", "running", ["retry", 0], ["wait", str(flag)])
        worker = site.worker("-c", "1")
        site.heard("start", "running", count=2)
        site.enqueue("plain", "waiting")
        worker.terminate()
        site.heard("shutting down")
        flag.touch()
        worker.end()
        assert site.end_of("plain", running) == "completed"
        counts = queue.figures.totals().counts
        assert (counts["completed"], counts["retried"]) == (1, 1)
        assert [(one.jobs, one.holding) for one in queue.figures.workers()] == [(1, 0)]
        assert queue.stats()["ready"] == 1
        assert site.triggers("plain") >= 1


@pytest.mark.slow
@pytest.mark.parametrize(("store_name", "broker"), [("redis", "redis"), ("postgres", "rabbitmq")])
def test_beat_runs_a_job_whose_trigger_was_lost(open_site, store_name, broker):
    with open_site(store_name, broker, {"plain": {"RECLAIM_INTERVAL": 0.5}}) as site:
        job_id = site.enqueue("plain", "forgotten")
        site.purge_triggers("plain")
        site.worker("-c", "1", "-B", "-s", str(site.folder / "beat"))
        assert site.end_of("plain", job_id) == "completed"
        figures = site.queue("plain").figures
        until(lambda: figures.totals().counts["completed"] == 1, "the job to be counted")
        assert figures.totals().beat_at is not None
        assert [worker.jobs for worker in figures.workers()] == [1]
