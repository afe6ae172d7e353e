"""An SQL listener connects the way the project's database backend does."""

from contextlib import closing

import pytest
from django.db import connections, transaction
from django.db.backends.signals import connection_created

from vtrr_django.engines.sql.notify import open_listener

ALIAS = "listener"


@pytest.fixture
def configure(store):
    """A function that adds an alias for the store's database, with a custom backend.

    It returns the thread's connection, and the driver connections that the backend has opened.
    """
    original, opened = connections[store.alias], []

    class Backend(type(original)):
        def get_connection_params(self):
            return super().get_connection_params() | {"needs_token": True}

        def get_new_connection(self, params):
            del params["needs_token"]  # The driver would reject it, like an expired password.
            opened.append(super().get_new_connection(params))
            return opened[-1]

    def add(backend=Backend, **options):
        options = original.settings_dict["OPTIONS"] | options
        settings = original.settings_dict | {"OPTIONS": options, "CONN_MAX_AGE": 0}
        connections[ALIAS] = backend(settings, ALIAS)
        return connections[ALIAS], opened

    yield add
    connections[ALIAS].close()
    del connections[ALIAS]


def value(connection, sql):
    with closing(connection.cursor()) as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0]


@pytest.mark.stores("sqlite", "postgres")
def test_a_custom_backend_opens_a_separate_connection(configure):
    own, opened = configure()
    with transaction.atomic(using=ALIAS):
        with closing(open_listener(ALIAS, ["q"])) as listener:
            assert not listener.read()
            assert opened == [own.connection, listener._connection]
        assert own.in_atomic_block
        assert value(own.connection, "SELECT 1") == 1
    with pytest.raises(own.Database.Error, match="closed"):
        opened[1].cursor()


@pytest.mark.stores("postgres")
@pytest.mark.parametrize(("options", "idle"), [({}, "60"), ({"keepalives_idle": 7}, "7")])
def test_keepalives_idle_is_only_a_default(store, configure, options, idle):
    configure(type(connections[store.alias]), **options)
    with closing(open_listener(ALIAS, ["q"])) as listener:
        assert parameters(listener._connection)["keepalives_idle"] == idle


@pytest.mark.stores("postgres")
def test_a_service_file_can_set_keepalives_idle(store, configure, tmp_path, monkeypatch):
    (tmp_path / "services").write_text("[jobs]\nkeepalives_idle=7\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    configure(type(connections[store.alias]), service="jobs")
    with closing(open_listener(ALIAS, ["q"])) as listener:
        assert parameters(listener._connection)["keepalives_idle"] == "7"


def parameters(connection):
    info = connection.info
    return info.get_parameters() if hasattr(info, "get_parameters") else info.dsn_parameters


@pytest.mark.stores("postgres")
def test_the_role_is_assumed_outside_the_pool(store, configure):
    original = connections[store.alias]
    user = original.settings_dict["USER"]
    own, _ = configure(type(original), assume_role=user, pool=True)
    with closing(open_listener(ALIAS, ["q"])) as listener:
        assert value(listener._connection, "SHOW role") == user
    assert ALIAS not in own._connection_pools
    assert own.connection is None
    assert own.settings_dict["OPTIONS"]["pool"] is True


@pytest.mark.stores("sqlite")
def test_sqlite_is_prepared_by_the_project_but_never_waits_for_a_lock(store, configure):
    def set_key(connection, **kwargs):  # SQLCipher's key is often set this way.
        connection.cursor().execute("PRAGMA cache_size = 123")

    configure(type(connections[store.alias]), init_command="PRAGMA busy_timeout = 9000")
    connection_created.connect(set_key)
    try:
        with closing(open_listener(ALIAS, ["q"])) as listener:
            assert value(listener._connection, "PRAGMA cache_size") == 123
            assert value(listener._connection, "PRAGMA busy_timeout") == 0
    finally:
        connection_created.disconnect(set_key)
