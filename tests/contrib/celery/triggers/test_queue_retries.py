"""Retries that wait in the queue, under a real worker."""

import pytest

from tests.races.waiting import until

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]


def test_hooks_report_each_retry_and_then_the_failure(open_site):
    retry = {"max_retries": 2, "base_delay": 0}
    with open_site("sqlite", "redis", {"woven": {"RETRY": retry}}) as site:
        site.worker("-c", "1")
        site.enqueue("woven", "hooked", step := ["raise", "Wanted"])
        assert site.heard("hook") == [("Wanted", ["hooked", step])]
        assert site.journal.said("retry hook") == [("hooked", "Wanted")] * 2


def test_a_long_delay_needs_no_beat(open_site):
    retry = {"max_retries": 1, "base_delay": 300, "jitter": False}
    with open_site("sqlite", "redis", {"plain": {"RETRY": retry, "RECLAIM_INTERVAL": 0.3}}) as site:
        site.worker("-c", "1")
        job_id = site.enqueue("plain", "late", ["raise", "Wanted"])
        until(lambda: site.queue("plain").depth().scheduled, "the retry to be scheduled")
        site.expire_leases("plain")
        assert site.end_of("plain", job_id) == "Wanted"
        assert site.starts("late") == [(0, 0), (1, 0)]


def test_a_retry_needs_no_reclaim_after_its_worker_has_restarted(open_site):
    with open_site("redis", "redis", {"plain": {"RECLAIM_INTERVAL": 3600}}) as site:
        worker = site.worker("-c", "1")
        job_id = site.enqueue("plain", "restarted", ["retry", 5], ["end"])
        until(lambda: site.queue("plain").depth().scheduled, "the retry to be scheduled")
        worker.terminate()
        worker.end()
        site.worker("-c", "1")
        assert site.end_of("plain", job_id) == "completed"
        assert site.starts("restarted") == [(0, 0), (1, 0)]
