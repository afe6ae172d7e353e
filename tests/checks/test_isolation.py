"""The warning about isolation levels at which a msg_id can run twice."""

import pytest
from django.core.checks import run_checks
from django.db import connections
from django.db.backends.postgresql.psycopg_any import IsolationLevel

pytestmark = [pytest.mark.stores("postgres", "mariadb"), pytest.mark.psycopg2]

levels = pytest.mark.parametrize(
    ("level", "count"), [("READ COMMITTED", 0), ("REPEATABLE READ", 1), ("SERIALIZABLE", 1)]
)


@pytest.fixture
def connection(store, make_queue):
    make_queue()
    connections[store.alias].ensure_connection()
    yield connections[store.alias]
    connections[store.alias].close()


def warnings(*tags, **options):
    return [one.msg for one in run_checks(tags=tags, **options) if one.id == "vtrr.W033"]


@levels
def test_a_level_in_the_options(connection, monkeypatch, settings, level, count):
    value = level if connection.vendor == "mysql" else IsolationLevel[level.replace(" ", "_")]
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "isolation_level", value)
    assert [level in message for message in warnings("vtrr")] == [True] * count

    settings.VTRR = {}
    assert warnings("vtrr") == [], "No queue uses this database."


@levels
def test_the_servers_default(connection, monkeypatch, level, count):
    session = "SESSION CHARACTERISTICS AS"
    if connection.vendor == "mysql":
        session = "SESSION"
        monkeypatch.setitem(connection.settings_dict["OPTIONS"], "isolation_level", None)
    with connection.cursor() as cursor:
        cursor.execute(f"SET {session} TRANSACTION ISOLATION LEVEL {level}")
    assert len(warnings("vtrr", "database", databases=[connection.alias])) == count
