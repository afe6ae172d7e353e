"""A store or a database that does not answer: the scrape succeeds, and says so."""

from __future__ import annotations

import pytest
from django.test import Client

from tests.contrib.prometheus.conftest import scrape
from tests.health.conftest import atomic_database_down, broken
from tests.races.roles import Note
from tests.races.waiting import until
from vtrr_django import get_queue

__all__ = ["broken"]

pytestmark = pytest.mark.django_db(transaction=True)


def test_a_redis_that_is_down(own_redis, settings):
    server = own_redis()
    one = {"ENGINE": "redis", "URL": server.url()}
    settings.VTRR = {"QUEUES": {"down": one, "too": one, "up": {}}, "METRICS_TENANTS": 10}
    queue = get_queue("down")
    queue.publish(Note())
    [job] = queue.lease()
    assert queue.ack(job)
    queue.measure()
    server.stop()
    found = scrape()
    assert found.by("queue", "vtrr_store_up") == {"down": 0, "too": 0, "up": 1}
    # What the database knows is shown all the same.
    assert found.by("queue", "vtrr_figures_up") == {"down": 1, "too": 1, "up": 1}
    assert found.value("vtrr_jobs_completed_total", queue="down") == 1
    assert set(found.by("queue", "vtrr_jobs_ready")) == {"up"}
    server.start()
    assert scrape().by("queue", "vtrr_store_up") == {"down": 1, "too": 1, "up": 1}


def test_one_that_hangs_is_waited_for_once(own_redis, settings, monkeypatch):
    server = own_redis()
    one = {"ENGINE": "redis", "URL": f"{server.url()}?socket_timeout=0.2"}
    settings.VTRR = {"QUEUES": dict.fromkeys("abc", one), "METRICS_TENANTS": 10}
    asked: list[str] = []
    for name in "abc":
        queue = get_queue(name)
        depth = queue.engine.depth
        monkeypatch.setattr(
            queue.engine, "depth", lambda name=name, depth=depth: asked.append(name) or depth()
        )
    server.freeze()
    try:
        assert set(scrape().by("queue", "vtrr_store_up").values()) == {0}
    finally:
        server.thaw()
    assert asked == ["a", "a"]  # a scrape in each format


def test_a_database_that_is_down(settings, broken):
    settings.VTRR = {"QUEUES": {"down": {"DATABASE": broken}, "up": {}}, "METRICS_TENANTS": 10}
    found = scrape()
    assert found.by("queue", "vtrr_store_up") == {"down": 0, "up": 1}
    assert found.by("queue", "vtrr_figures_up") == {"down": 0, "up": 1}
    assert set(found.by("queue", "vtrr_leases_total")) == {"up"}


def test_one_that_is_to_be_asked_in_a_transaction(settings, tmp_path):
    settings.ROOT_URLCONF = "tests.contrib.prometheus.test_metrics"
    with atomic_database_down("default", tmp_path):
        response = Client().get("/metrics/")
    assert response.status_code == 200
    assert 'vtrr_store_up{queue="default"} 0.0' in response.text


@pytest.mark.service("postgres")
@pytest.mark.django_db(transaction=True, databases=["default", "postgres"])
def test_another_that_is_to_be_asked_in_a_transaction(settings, tmp_path):
    settings.ROOT_URLCONF = "tests.contrib.prometheus.test_metrics"
    settings.VTRR = {"QUEUES": {"down": {"DATABASE": "postgres"}, "up": {}}}
    with atomic_database_down("postgres", tmp_path):
        response = Client().get("/metrics/")
    assert response.status_code == 200
    assert 'vtrr_store_up{queue="down"} 0.0' in response.text
    assert 'vtrr_store_up{queue="up"} 1.0' in response.text


def test_figures_that_are_down_while_the_store_is_up(own_redis, settings, broken):
    one = {"ENGINE": "redis", "URL": own_redis().url(), "DATABASE": broken}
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


def test_ended_jobs_that_are_not_in_the_database_yet(own_redis, settings):
    settings.VTRR = {"QUEUES": {"q": {"ENGINE": "redis", "URL": own_redis().url()}, "other": {}}}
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


def test_missing_and_faulty_engines(settings):
    faulty = {"ENGINE": "tests.health.test_outages.Failing"}
    settings.VTRR = {"QUEUES": {"q": {"ENGINE": "no.such.Engine"}, "faulty": faulty, "up": {}}}
    assert scrape().by("queue", "vtrr_store_up") == {"q": 0, "faulty": 0, "up": 1}
