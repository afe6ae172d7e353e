"""A Redis broker's queue_order_strategy. The queues "main" and "mail" are fair."""

from pathlib import Path

import pytest

from tests.contrib.celery.fair.project.tasks import work
from tests.races.waiting import until

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]


@pytest.fixture
def strategy():
    return "priority"


@pytest.fixture
def site(open_site, strategy):
    with open_site("sqlite", "redis", transport={"queue_order_strategy": strategy}) as site:
        site.concurrency = 1
        yield site


def send(site, name, count=20, **options):
    labels = [f"{name} {number}" for number in range(count)]
    for label in labels:
        work.apply_async([label], queue=site.plan.celery_queue(name), **options)
    return labels


@pytest.mark.parametrize(
    ("strategy", "pool", "queues"),
    [
        ("priority", "prefork", ("main", "mail", "plain")),
        ("priority", "prefork", ("plain", "main", "mail")),
        ("priority", "threads", ("mail", "plain", "main")),
        ("sorted", "solo", ("plain", "main", "mail")),
    ],
)
def test_no_task_overtakes_an_earlier_queue(site, strategy, pool, queues):
    order = sorted(queues) if strategy == "sorted" else queues
    expected = [label for name in order for label in send(site, name)]
    site.start_worker(pool, queues=queues)
    assert site.labels(60) == expected


def test_messages_wait_in_the_broker_behind_a_long_backlog(site):
    def waiting():
        with site.app.connection_for_read() as connection:
            return connection.default_channel._size(site.plan.celery_queue("plain"))

    site.start_worker("prefork")
    work.delay("long", ["wait", flag := site.flag()])
    expected = ["long", *send(site, "main"), *send(site, "plain")]
    until(lambda: site.worker.err.count("] received") == 5, "the worker to prefetch")
    until(lambda: waiting() == 20, "the worker to return the messages")
    Path(flag).touch()
    assert site.labels(41) == expected
    site.worker.terminate()
    assert (site.worker.end().status, waiting()) == (0, 0)


def test_urgent_tasks_overtake_earlier_queues(site):
    for number in range(300):
        work.apply_async([number, ["sleep", 0.1]], priority=5)
    send(site, "mail", priority=5)
    send(site, "plain", priority=5)
    site.start_worker("prefork", celery=site.plan.celery | {"task_default_priority": 5})
    site.starts(5)
    for name in ("mail", "plain"):
        work.apply_async(["urgent"], queue=site.plan.celery_queue(name), priority=0)
    until(lambda: site.labels().count("urgent") == 2, "the urgent tasks")
    assert {label for label in site.labels() if isinstance(label, str)} == {"urgent"}
    assert 299 not in site.labels()


def test_a_gevent_pool_acknowledges_every_message(open_site):
    # Unlike SQLite, this store lets other greenlets run while the feeder waits for it.
    with open_site("postgres", "redis", transport={"queue_order_strategy": "priority"}) as site:
        send(site, "plain", 100)
        worker = site.start_worker("gevent", "-c", "30")
        site.starts(100)
        worker.terminate()
        assert (worker.end().status, site.published("plain")) == (0, [])


def test_a_worker_leases_no_further_ahead_than_celery_prefetches(site):
    mail = site.plan.celery_queue("mail")
    send(site, "mail", 3)
    work.apply_async(["long", ["wait", flag := site.flag()]], queue=mail)
    send(site, "mail")
    site.start_worker("prefork", "--prefetch-multiplier", "1")
    site.starts(4)
    work.delay("urgent")
    Path(flag).touch()
    assert site.labels(5)[4] == "urgent"


def test_a_paused_tenant_does_not_hold_up_later_queues(site, key):
    site.queue.pause(key)
    send(site, "main")
    site.start_worker("prefork")
    expected = send(site, "mail") + send(site, "plain")
    assert site.labels(40) == expected


@pytest.mark.parametrize("queues", [("main", "mail"), ("main", "plain"), ("plain", "main")])
def test_tasks_with_a_low_priority_do_not_hold_up_later_queues(site, queues):
    for number in range(100):
        queue = site.plan.celery_queue(queues[0])
        work.apply_async([number, ["sleep", 0.05]], queue=queue, priority=9)
    [label] = send(site, queues[1], 1)
    site.start_worker("prefork", queues=queues)
    until(lambda: label in site.labels(), label)
    assert site.labels().index(label) < 50
