"""How many triggers are sent, when, and to where. No worker takes any of them."""

import logging
import socket

import pytest
from celery import Celery
from django.db import transaction

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")


@pytest.fixture(
    params=[
        "sqlite-redis",
        "postgres-rabbitmq",
        pytest.param("redis-redis", marks=pytest.mark.slow),
    ]
)
def site(request, open_site):
    with open_site(*request.param.split("-"), {"plain": {"MAX_CONCURRENCY": 4}}) as site:
        yield site


one_site = pytest.mark.parametrize("site", ["sqlite-redis"], indirect=True)


def test_at_most_max_concurrency_wait(site):
    site.enqueue("plain", "one")
    assert site.triggers("plain") == 1
    site.tasks["plain"].queue(partition_key="a", tasks=[{"args": ["x"]}] * 10)
    site.enqueue("plain", "two")
    assert site.triggers("plain") == 4
    site.queue("plain").reclaim_and_dispatch()
    assert site.triggers("plain") == 4


@pytest.mark.parametrize(("rollback", "count"), [(False, 3), (True, 0)])
def test_triggers_are_only_sent_after_a_commit(site, rollback, count):
    alias = site.queue("plain").engine.transaction_alias or "default"
    with transaction.atomic(using=alias):
        for label in ("one", "two", "three"):
            site.enqueue("plain", label)
        assert site.triggers("plain") == 0
        transaction.set_rollback(rollback, using=alias)
    assert site.triggers("plain") == site.queue("plain").stats()["ready"] == count


def test_reclaim_and_dispatch_sends_what_waits(site):
    queue = site.queue("plain")
    queue.pause()
    site.tasks["plain"].queue(partition_key="a", tasks=[{"args": ["x"]}] * 2)
    site.purge_triggers("plain")
    queue.reclaim_and_dispatch()
    assert site.triggers("plain") == 0
    queue.resume()
    assert site.triggers("plain") == 2
    site.purge_triggers("plain")
    queue.reclaim_and_dispatch()
    assert site.triggers("plain") == 2


@one_site
def test_broker_down_loses_no_job(site, caplog):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))  # It doesn't listen, so connections are refused.
        with Celery("down", broker=f"redis://127.0.0.1:{closed.getsockname()[1]}/0"):
            site.enqueue("plain", "safe")
    assert site.queue("plain").stats()["ready"] == 1
    assert ("vtrr_django.celery", logging.ERROR) in [one[:2] for one in caplog.record_tuples]


@one_site
def test_piled_up_reclaims_are_no_triggers(site):
    name = f"vtrr_queue.reclaim.{site.plan.name_of('plain')}"
    options = site.app.conf.beat_schedule[name]["options"]
    for _ in range(6):
        site.app.send_task(name, **options)
    site.enqueue("plain", "one")
    site.tasks["plain"].queue(partition_key="a", tasks=[{"args": ["x"]}] * 10)
    assert site.triggers("plain") == 6 + 4
