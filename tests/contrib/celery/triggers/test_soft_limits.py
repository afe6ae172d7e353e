"""Soft time limits that pass while a job is logging or in a finalizer."""

import pytest

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]

HAZARDS = ("--include", "tests.contrib.celery.project.hazards")
SLOW_LEASE = ("--include", "tests.contrib.celery.project.slow_lease")


@pytest.mark.parametrize("pool", ["prefork", "threads", "solo"])
def test_the_limit_reaches_the_job_exactly_once(open_site, pool):
    with open_site("sqlite", "redis", {"soft": {}}) as site:
        site.worker("-P", pool, "-c", "3", *HAZARDS)
        ways = ["log", "finalize", "call back"] * (1 if pool == "solo" else 2)
        ids = [site.enqueue("soft", how, ["overrun", how]) for how in ways]
        assert {site.end_of("soft", job_id) for job_id in ids} == {"completed"}
        assert sorted(site.journal.said("overrun")) == sorted((how, "interrupted") for how in ways)


def test_a_postponed_signal_still_interrupts_a_blocking_call(open_site):
    with open_site("sqlite", "redis", {"soft": {}}) as site:
        site.worker("-c", "1", *HAZARDS)
        blocked = site.enqueue("soft", "blocked", ["block after logging"])
        following = site.enqueue("soft", "following", ["sleep", 0.2])
        assert site.end_of("soft", blocked) == "SoftTimeLimitExceeded"
        assert site.journal.said("logged") == [("blocked",)]
        assert site.end_of("soft", following) == "completed"


@pytest.mark.parametrize(
    ("queue", "needs"), [("soft", 0.1), ("longsoft", 0.7), ("asynclongsoft", 0.7)]
)
def test_a_slow_lease_neither_shortens_nor_removes_the_limit(open_site, queue, needs):
    with open_site("sqlite", "redis", {queue: {}}) as site:
        site.worker("-c", "1", *SLOW_LEASE)
        short, long = (site.enqueue(queue, "late", ["sleep", seconds]) for seconds in (needs, 30))
        assert site.end_of(queue, short) == "completed"
        assert site.end_of(queue, long) == "SoftTimeLimitExceeded"
