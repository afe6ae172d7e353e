"""Stores and databases that do not answer: findings, never exceptions."""

from __future__ import annotations

import socket
import sys
from collections.abc import Sequence
from unittest.mock import Mock

import pytest
from django.db import connections

from tests.health.conftest import findings
from tests.races.roles import Note
from tests.races.waiting import until
from vtrr_django import StoreUnavailable, conf, get_queue
from vtrr_django.db.sessions import socket_of
from vtrr_django.domain.job import QueueStats
from vtrr_django.engines.base import Engine
from vtrr_django.engines.sql.engine import SQLEngine
from vtrr_django.health import check_health, probe
from vtrr_django.queues.registry import all_queues, live_jobs
from vtrr_django.queues.stats.reader import StatisticsReader

pytestmark = pytest.mark.django_db(transaction=True)


def logged(caplog):
    return [one for one in caplog.records if one.name == "vtrr_django.health"]


def test_a_hanging_redis_server_is_queried_once_for_all_its_databases(
    own_redis, settings, monkeypatch
):
    """Whose queues have a database each, and credentials, as the manual advises."""
    server = own_redis({"requirepass": "right"})
    hasty = "?socket_timeout=0.2"
    settings.CACHES = {
        "jobs": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": f"{server.url(4)}{hasty}",
        }
    }
    settings.VTRR = {
        "QUEUES": {
            "a": {"ENGINE": "redis", "URL": f"{server.url(1)}{hasty}"},
            "b": {"ENGINE": "redis", "URL": f"{server.url(2)}{hasty}"},
            "c": {"ENGINE": "redis", "URL": f"{server.url(3, user='default')}{hasty}"},
            "d": {"ENGINE": "redis", "CACHE": "jobs"},
            "e": {},
        }
    }
    engines = [get_queue(name).engine for name in "abcd"]
    for engine in engines:
        monkeypatch.setattr(engine, "depth", Mock(wraps=engine.depth))
    server.freeze()
    try:
        report = check_health()
        assert [engine.depth.call_count for engine in engines] == [1, 0, 0, 0]
        assert len(live_jobs(all_queues(), "none")) == 0
    finally:
        server.thaw()
    assert [one.status for one in report.queues] == [*["critical"] * 4, "ok"]
    store, database, _ = report.queues[0].findings
    assert (store.status, database.status) == ("critical", "ok")
    assert "Redis" in store.sentence
    until(lambda: check_health().status == "ok", "Redis to be available again")


def test_a_wrong_password_or_database_affects_only_its_queue(own_redis, settings):
    """Where one queue's password, or number of its database, is wrong."""
    server = own_redis({"requirepass": "right", "databases": 4})
    settings.VTRR = {
        "QUEUES": {
            "stranger": {"ENGINE": "redis", "URL": server.url(0, password="wrong")},
            "beyond": {"ENGINE": "redis", "URL": server.url(9)},
            "good": {"ENGINE": "redis", "URL": server.url(0)},
        }
    }
    assert [one.status for one in check_health().queues] == ["critical", "critical", "ok"]


def test_a_database_that_is_down(settings, broken, monkeypatch, caplog):
    settings.VTRR = {"QUEUES": {"q": {"DATABASE": broken}, "other": {}}}
    found = findings(get_queue("q"))
    assert {name: one.status for name, one in found.items()} == {
        "store": "critical",
        "database": "critical",
    }
    assert broken in found["store"].sentence
    assert found["database"].facts == {"database": broken}
    assert not logged(caplog), "An outage is not logged as a bug."
    assert findings(get_queue("other"))["store"].status == "ok"
    # It is not waited for a second time.
    monkeypatch.setattr(
        StatisticsReader, "totals", lambda self: pytest.fail("the figures were asked for")
    )
    assert findings(get_queue("q")) == found


def test_a_database_that_lacks_the_tables(settings, unmigrated):
    settings.VTRR = {"QUEUES": {"q": {"DATABASE": unmigrated}}}
    sentence = findings(get_queue("q"))["database"].sentence
    assert "migrate --database unmigrated" in sentence


@pytest.mark.usefixtures("memory_broker")
def test_a_database_outage_while_redis_is_up(disposable_redis, settings, broken):
    one = {"ENGINE": "redis", "URL": disposable_redis.url(), "DATABASE": broken}
    settings.VTRR = {"QUEUES": {"q": one}}
    queue = get_queue("q")
    queue.publish(Note(), on_commit=False)
    settings.VTRR = {"QUEUES": {"q": {**one, "HEALTH_MAX_READY": 0, "CELERY_QUEUE": "c"}}}
    assert {name: one.status for name, one in findings(queue).items()} == {
        "store": "ok",
        "database": "critical",
        "backlog": "critical",
        "outbox": "ok",
    }


def test_a_growing_outbox_is_a_warning(disposable_redis, settings, monkeypatch):
    """Though it answers, and workers run jobs as ever."""
    settings.VTRR = {
        "QUEUES": {"q": {"ENGINE": "redis", "URL": disposable_redis.url()}, "other": {}}
    }
    queue = get_queue("q")
    assert "outbox" not in findings(get_queue("other"))
    assert findings(queue)["outbox"].facts["jobs"] == 0
    for _ in range(3):
        queue.publish(Note())
    first, second, third = queue.lease(3)
    assert queue.ack(first)
    until(lambda: findings(queue)["outbox"].facts["oldest_seconds"] > 0.001, "it to be there")
    assert queue.fail(second, "no use")
    found = findings(queue)["outbox"]
    assert (found.status, found.facts["jobs"]) == ("ok", 2)
    with monkeypatch.context() as patch:
        patch.setattr("vtrr_django.health.check.MAX_OUTBOX_JOBS", 1)
        assert findings(queue)["outbox"].status == "warning"
    with monkeypatch.context() as patch:
        patch.setattr("vtrr_django.health.reclaim.MIN_OVERDUE_SECONDS", 0.001)
        patch.setattr("vtrr_django.health.reclaim.MAX_MISSED_RUNS", 0)
        found = findings(queue)["outbox"]
    assert found.status == "warning"
    assert "vtrr_reclaim" in found.sentence
    assert queue.archive() == 2
    assert findings(queue)["outbox"].facts["jobs"] == 0
    assert queue.ack(third)


@pytest.mark.parametrize(
    ("owner", "method", "finding"),
    [
        (StatisticsReader, "workers", "database"),
        (StatisticsReader, "totals", "database"),
        (SQLEngine, "partitions", "store"),
    ],
)
def test_an_outage_during_the_check(monkeypatch, owner, method, finding):
    get_queue().publish(Note())
    monkeypatch.setattr(owner, method, Mock(side_effect=StoreUnavailable("simulated outage")))
    found = findings(get_queue())
    # There is no finding about workers, because it would be a guess.
    assert list(found) == ["store", "database"]
    assert found[finding].status == "critical"
    assert "simulated outage" in found[finding].sentence


# -- what nobody foresaw -------------------------------------------------------------------


class Failing(SQLEngine):
    """An engine with a fault in one queue."""

    def depth(self) -> QueueStats:
        if self.name == "faulty":
            try:
                raise KeyError("CANARY & Sons")
            except KeyError as error:
                raise TypeError("CANARY") from error
        return super().depth()

    @classmethod
    def depths(cls, engines: Sequence[Engine]) -> list[QueueStats]:
        return [engine.depth() for engine in engines]


@pytest.fixture
def faulty(settings, monkeypatch):
    monkeypatch.setattr(probe, "_logged", {})
    monkeypatch.setitem(conf.ENGINES, "orm", f"{__name__}.Failing")
    settings.VTRR = {"QUEUES": {"faulty": {}, "sound": {}}}


def test_a_bug_is_logged_and_is_no_outage_of_others(faulty, caplog):
    report = check_health()
    assert {one.queue: one.status for one in report.queues} == {"faulty": "critical", "sound": "ok"}
    # Whose error it is nobody knows, so it is not quoted.
    [store, *_] = report.queues[0].findings
    assert "TypeError" in store.sentence
    assert "CANARY" not in store.sentence
    told = logged(caplog)
    assert all(one.levelname == "ERROR" for one in told)
    text = "".join(one.getMessage() for one in told)
    assert "faulty" in text
    assert "TypeError" in text
    assert "raise KeyError(" in text, "the frames, also of what came before"
    assert "KeyError\n" in text
    assert "CANARY &" not in text.replace('raise KeyError("CANARY & Sons")', "")


def test_a_bug_is_logged_once_until_it_is_fixed(faulty, monkeypatch, caplog):
    def told() -> int:
        return sum("faulty" in one.getMessage().partition("\n")[0] for one in logged(caplog))

    check_health()
    check_health()
    assert told() == 1
    with monkeypatch.context() as patch:
        patch.setattr(Failing, "depth", SQLEngine.depth)
        patch.setattr(Failing, "depths", Engine.depths)
        findings(get_queue("faulty"))
        probe.Probe(get_queue("faulty"), probe.ProbeSession()).stats  # noqa: B018 - asks it alone
    check_health()
    assert told() == 2


@pytest.mark.stores("postgres", "mariadb")
@pytest.mark.django_db(transaction=True, databases="__all__")
def test_a_connection_that_broke_meanwhile_is_no_outage(make_queue):
    queue = make_queue()
    assert findings(queue)["store"].status == "ok"
    with socket_of(connections[queue.config.database].connection) as borrowed:
        borrowed.shutdown(socket.SHUT_RDWR)
    assert findings(queue)["store"].status == "ok"


def test_a_queue_that_settings_do_not_declare():
    report = check_health([get_queue("nowhere")])
    assert [one.id for one in report.findings] == ["settings"]


def test_an_engine_that_cannot_be_imported(settings, monkeypatch):
    monkeypatch.setitem(sys.modules, "vtrr_django.engines.redis.engine", None)
    settings.VTRR = {"QUEUES": {"q": {"ENGINE": "redis"}}}
    store = findings(get_queue("q"))["store"]
    assert store.status == "critical"
    assert "ENGINE 'redis' needs a package" in store.sentence
