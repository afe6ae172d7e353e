"""Stopping a Celery worker."""

import pytest

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]


def test_warm_shutdown_finishes_the_running_job_and_leaves_a_trigger(open_site):
    with open_site("sqlite", "redis", {"plain": {"DRAIN_SECONDS": 600}}) as site:
        flag, queue = site.flag(), site.queue("plain")
        running = site.enqueue("plain", "running", ["retry by message", 0], ["wait", str(flag)])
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


@pytest.mark.parametrize("pool", ["prefork", "solo"])
def test_a_shutdown_waits_for_statistics_that_are_being_saved(open_site, pool):
    with open_site("sqlite", "redis", {"plain": {}}) as site:
        site.enqueue("plain", "counted")
        slow = "tests.contrib.celery.project.slow_statistics"
        worker = site.worker("-P", pool, "-c", "1", "--include", slow)
        worker.wait_for("Saving statistics.")
        worker.terminate()
        worker.end()
        assert site.queue("plain").figures.totals().counts["leases"] == 1
