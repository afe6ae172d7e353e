"""An idle vtrr_worker only polls less often if something else can wake it."""

from collections import defaultdict

import pytest

from tests.management.manage import call
from vtrr_django.worker.fetcher import Fetcher

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

INTERVAL, BACKOFF, POLLS = 0.01, 2.0, 20


@pytest.fixture
def pauses_of(monkeypatch):
    """Return a function that runs the command, and returns each queue's pauses between polls.

    It stops once the first queue has had ``POLLS`` polls, and the others have backed off.
    """
    pauses, mark_idle = defaultdict(list), Fetcher._mark_idle

    def run(polled, *others):
        def record(fetcher, queue, pause):
            mark_idle(fetcher, queue, pause)
            pauses[queue.tracker.name].append(pause)
            own = pauses[polled.name]
            if BACKOFF in own or (
                len(own) >= POLLS and all(BACKOFF in pauses[one.name] for one in others)
            ):
                fetcher.stop()

        monkeypatch.setattr(Fetcher, "_mark_idle", record)
        names = [f"--queue={queue.name}" for queue in (polled, *others)]
        call("vtrr_worker", *names, f"--poll-interval={INTERVAL}")
        return [pauses[queue.name] for queue in (polled, *others)]

    return run


@pytest.mark.stores("mariadb")
def test_a_store_without_notifications_is_polled_at_the_interval(make_queue, pauses_of):
    [pauses] = pauses_of(make_queue())
    assert pauses[:POLLS] == [INTERVAL] * POLLS


@pytest.mark.stores("postgres", "redis")
def test_only_the_queue_without_notifications_keeps_polling(make_queues, pauses_of):
    polled, woken = pauses_of(*make_queues({"NOTIFY": False}, {}))
    assert polled[:POLLS] == [INTERVAL] * POLLS
    assert BACKOFF in woken
