"""A store or a database that does not answer: the scrape succeeds, and says so."""

from unittest.mock import Mock

import pytest
from django.test import Client

from tests.contrib.prometheus.conftest import scrape
from tests.health.conftest import atomic_database_down, broken
from tests.races.roles import Note
from tests.races.waiting import until
from vtrr_django import conf, get_queue

__all__ = ["broken"]

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True)]


def test_a_redis_that_is_down(disposable_redis, settings, monkeypatch):
    server = disposable_redis
    one = {"ENGINE": "redis", "URL": server.url()}
    settings.VTRR = {"QUEUES": {"down": one, "too": one, "up": {}}, "METRICS_TENANTS": 10}
    queue = get_queue("down")
    queue.publish(Note())
    [job] = queue.lease()
    assert queue.ack(job)
    queue.measure()
    server.stop()
    depth = Mock(wraps=get_queue("too").engine.depth)
    monkeypatch.setattr(get_queue("too").engine, "depth", depth)
    found = scrape()
    assert not depth.called, "The unavailable server was queried again."
    assert found.by("queue", "vtrr_store_up") == {"down": 0, "too": 0, "up": 1}
    # What the database knows is shown all the same.
    assert found.by("queue", "vtrr_figures_up") == {"down": 1, "too": 1, "up": 1}
    assert found.value("vtrr_jobs_completed_total", queue="down") == 1
    assert set(found.by("queue", "vtrr_jobs_ready")) == {"up"}
    server.start()
    assert scrape().by("queue", "vtrr_store_up") == {"down": 1, "too": 1, "up": 1}


@pytest.mark.parametrize(
    ("engine", "path"), [("redis", "no.such.Engine"), ("orm", "tests.health.test_outages.Failing")]
)
def test_an_unavailable_database_or_engine_does_not_hide_other_queues(
    settings, monkeypatch, broken, engine, path
):
    monkeypatch.setitem(conf.ENGINES, engine, path)
    queues = {"down": {"DATABASE": broken}, "faulty": {"ENGINE": engine}, "up": {}}
    settings.VTRR = {"QUEUES": queues, "METRICS_TENANTS": 10}
    found = scrape()
    assert found.by("queue", "vtrr_store_up") == {"down": 0, "faulty": 0, "up": 1}
    assert [found.value("vtrr_figures_up", queue=name) for name in ("down", "up")] == [0, 1]
    assert found.by("queue", "vtrr_leases_total").keys() - {"faulty"} == {"up"}


@pytest.mark.service("postgres")
@pytest.mark.django_db(transaction=True, databases=["default", "postgres"])
def test_an_outage_of_a_database_with_atomic_requests(settings, tmp_path):
    settings.ROOT_URLCONF = "tests.contrib.prometheus.test_metrics"
    settings.VTRR = {"QUEUES": {"down": {"DATABASE": "postgres"}, "up": {}}}
    with atomic_database_down("postgres", tmp_path):
        response = Client().get("/public/")
    assert response.status_code == 200
    assert 'vtrr_store_up{queue="down"} 0.0' in response.text
    assert 'vtrr_store_up{queue="up"} 1.0' in response.text


def test_a_database_outage_while_redis_is_up(disposable_redis, settings, broken):
    one = {"ENGINE": "redis", "URL": disposable_redis.url(), "DATABASE": broken}
    settings.VTRR = {"QUEUES": {"q": one}, "METRICS_TENANTS": 10}
    queue = get_queue("q")
    queue.publish(Note(), partition_key="acme", on_commit=False)
    found = scrape()
    assert found.value("vtrr_store_up", queue="q") == 1
    assert found.value("vtrr_figures_up", queue="q") == 0
    assert found.value("vtrr_partition_ready", queue="q", partition="acme") == 1
    assert not found.has("vtrr_leases_total")
    assert not found.has("vtrr_workers_alive")
    assert not found.has("vtrr_partition_worker_seconds")


def test_outbox_metrics(disposable_redis, settings):
    settings.VTRR = {
        "QUEUES": {"q": {"ENGINE": "redis", "URL": disposable_redis.url()}, "other": {}}
    }
    queue = get_queue("q")
    queue.publish(Note())
    assert scrape().by("queue", "vtrr_outbox_jobs") == {"q": 0}
    assert scrape().value("vtrr_outbox_oldest_seconds", queue="q") == 0
    [job] = queue.lease()
    assert queue.ack(job)
    assert scrape().by("queue", "vtrr_outbox_jobs") == {"q": 1}
    until(lambda: scrape().value("vtrr_outbox_oldest_seconds", queue="q") > 0, "it to be there")
    queue.archive()
    assert scrape().by("queue", "vtrr_outbox_jobs") == {"q": 0}
