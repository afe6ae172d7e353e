"""A nonce works once: across connections and on every database."""

from __future__ import annotations

import logging
import re
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.db import connections
from django.test import Client

from tests.api.signing import SECRET, SignedClient, basic, send
from tests.contract.stores import SQL_STORES, OrmStore
from tests.contract.test_plans import SORTS, plans_of
from tests.management.faults import missing_table
from tests.races.threads import Background, together
from tests.races.waiting import until
from vtrr_django import get_queue
from vtrr_django.api import nonces
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models import Nonce

pytestmark = pytest.mark.stores(*SQL_STORES)

NONCE = "n" * 24


@pytest.fixture
def queue(store, settings):
    settings.VTRR = {"SECRET": SECRET, "QUEUES": {"default": store.settings(), "other": {}}}
    settings.ROOT_URLCONF = "tests.api.urls"
    settings.MIDDLEWARE = []  # a store's tests do without the apps of sessions and users
    return get_queue("default")


@pytest.fixture
def signed(queue):
    return SignedClient()


def kept(store: OrmStore) -> set[str]:
    return set(Nonce.objects.using(store.alias).values_list("nonce", flat=True))


@pytest.mark.usefixtures("queue")
def test_a_nonce_works_once(store):
    assert [nonces.use(NONCE) for _ in range(3)] == [True, False, False]
    # Byte by byte, whatever a database's text is compared by.
    assert nonces.use(NONCE.upper())
    assert nonces.use(NONCE + "_")
    assert kept(store) == {NONCE, NONCE.upper(), NONCE + "_"}


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
@pytest.mark.usefixtures("queue")
def test_only_one_of_several_threads_can_use_a_nonce():
    def use() -> list[bool]:
        return [nonces.use(f"{NONCE}-{number}") for number in range(10)]

    answers = together(*[use] * 6)
    assert [sum(good) for good in zip(*answers, strict=True)] == [1] * 10


# -- trimming ----------------------------------------------------------------------


@pytest.fixture
def old(store, queue, monkeypatch):
    """Ten nonces that were used twenty minutes ago."""
    monkeypatch.setattr(nonces, "_used", iter(range(1, 1000)))
    names = [f"{NONCE}-{number}" for number in range(10)]
    for name in names:
        nonces.use(name)
    for one in Nonce.objects.using(store.alias).all():
        one.seen_at -= timedelta(minutes=20)
        one.save(using=store.alias)
    return names


def test_expired_nonces_are_pruned(store, old, monkeypatch):
    monkeypatch.setattr(nonces, "PRUNE_EVERY", 4)
    monkeypatch.setattr(nonces, "PRUNE_CHUNK", 6)
    monkeypatch.setattr(nonces, "_used", iter(range(1, 1000)))
    for number in range(1, 4):
        assert nonces.use(f"new-{NONCE}-{number}")
    assert len(kept(store)) == 13
    assert nonces.use(f"new-{NONCE}-4")
    # The oldest first, and a bounded number.
    assert kept(store) & set(old) == set(old[6:])
    for number in range(5, 9):
        assert nonces.use(f"new-{NONCE}-{number}")
    assert kept(store) == {f"new-{NONCE}-{number}" for number in range(1, 9)}


@pytest.mark.stores("sqlite")
def test_a_process_trims_with_its_first_nonce(store, old, monkeypatch):
    monkeypatch.setattr(nonces, "_used", iter(range(1000)))
    nonces.use(NONCE)
    assert kept(store) == {NONCE}
    assert nonces.PRUNE_CHUNK > nonces.PRUNE_EVERY, "or the table would keep growing"


@pytest.mark.stores("sqlite")
def test_a_pruning_error_does_not_refuse_the_request(store, old, monkeypatch, caplog):
    def fail(cursor: Any) -> None:
        raise StoreUnavailable("gone")

    monkeypatch.setattr(nonces, "_delete_expired", fail)
    monkeypatch.setattr(nonces, "_used", iter(range(1000)))
    with caplog.at_level(logging.WARNING):
        assert nonces.use(NONCE)
    assert [one.levelno for one in caplog.records] == [logging.WARNING]
    assert "gone" in caplog.text


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
def test_expired_nonces_are_found_by_an_index(store, old, monkeypatch):
    connection = connections[store.alias]
    # As many as come in some minutes: a small table is read from end to end.
    now = datetime.now(UTC)
    Nonce.objects.using(store.alias).bulk_create(
        Nonce(nonce=f"x{number}", seen_at=now) for number in range(2000)
    )
    with connection.cursor() as cursor:
        if connection.vendor != "sqlite":
            cursor.execute(f"ANALYZE {'' if store.name == 'postgres' else 'TABLE '}{nonces.TABLE}")
    monkeypatch.setattr(nonces, "_used", iter(range(1000)))
    with plans_of(store) as plans:
        nonces.use(NONCE)
    [plan] = [plan for sql, plan in plans if sql.startswith("SELECT nonce")]
    assert "vtrr_nonce_seen_at" in plan
    assert not any(word in plan for word in SORTS)


# -- outages -----------------------------------------------------------------------


@pytest.mark.extended
@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
def test_signed_requests_are_refused_during_a_database_outage(store, queue, signed, monkeypatch):
    options = connections.settings["default"]["OPTIONS"]
    monkeypatch.setitem(options, "timeout", 0.05)  # or SQLite waits for long, many times
    seen: list[Any] = []

    def ask() -> None:
        """Ask until the outage is there: MariaDB's begins again and again."""
        until(lambda: seen.append(signed.post("/echo")) or seen[-1].status_code != 200, "503")
        # Who would be refused anyway is refused as ever.
        seen.append(SignedClient("wrong").post("/echo"))

    with store.server().away():
        Background(ask).result()
    away, wrong = seen[-2:]
    assert (away.status_code, wrong.status_code) == (503, 401)
    assert away.headers["Retry-After"] == "1"
    assert away.json().keys() == {"error"}
    assert signed.post("/echo").status_code == 200


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
def test_signed_requests_are_refused_without_the_nonce_table(store, signed, caplog):
    with missing_table(Nonce, store.alias):
        response = signed.post("/echo")
        assert send(Client(), "GET", "/who", headers=basic()).status_code == 200
    assert response.status_code == 503
    assert Nonce._meta.db_table not in response.text
    assert re.search(f"migrate --database.{store.alias}", caplog.text)
    assert signed.post("/echo").status_code == 200


@pytest.mark.stores("postgres")
@pytest.mark.parametrize("names", [("other", "default"), ("zulu", "other")])
def test_nonces_are_stored_with_the_default_queue_or_else_the_first(store, signed, settings, names):
    queues = {
        name: {"DATABASE": "missing"} if name == "other" else store.settings() for name in names
    }
    settings.VTRR = {"SECRET": SECRET, "QUEUES": queues}
    assert signed.post("/echo").status_code == 200
    assert len(kept(store)) == 1
