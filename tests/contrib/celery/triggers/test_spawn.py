"""A spawned pool process knows what a forked one inherits from its worker."""

import celery
import pytest

from tests.contrib.celery.site import PROJECT
from tests.races.waiting import until

pytestmark = [
    pytest.mark.extended,
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.skipif(celery.VERSION < (5, 7), reason="The setting is new in Celery 5.7."),
]


def test_it_knows_the_workers_queues_tasks_and_shutdown(open_site):
    queues = {
        "plain": {"RECLAIM_INTERVAL": 0.2, "DRAIN_SECONDS": 600},
        "polled": {"CELERY_QUEUE": None},
    }
    with open_site("sqlite", "redis", queues) as site:
        site.enqueue("plain", "lost", ["wait", str(flag := site.flag())])
        site.enqueue("plain", "waiting")
        site.purge_triggers("plain")
        site.send(site.tasks["polled"].name, label="converted")
        worker = site.worker("-c", "1", settings=f"{PROJECT}.spawn_settings")
        until(lambda: site.queue("polled").stats()["ready"], "the message to become a job")
        site.heard("start", "lost")
        worker.terminate()
        site.heard("shutting down")
        flag.touch()
        assert worker.end().status == 0
        assert site.queue("plain").stats()["ready"] == 1
