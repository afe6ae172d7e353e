"""The system checks."""

from __future__ import annotations

import copy
import itertools
import os
import sqlite3
import sys
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from django.conf import settings as django_settings
from django.core.checks import CheckMessage, run_checks
from django.core.management import call_command
from django.db import DEFAULT_DB_ALIAS, connection
from django.db.utils import ConnectionHandler, ConnectionRouter
from django.test import override_settings

import tests.app.tasks  # noqa: F401 - not first while settings lack its queue
import vtrr_django.checks
from tests import services
from tests.races.roles import Note
from tests.sqlite_locks import assert_no_commit_is_lost
from vtrr_django import conf, get_queue
from vtrr_django.checks.settings import check_rates

_numbers = itertools.count(1)
GOOD_SQLITE = {
    "init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL;",
    "transaction_mode": "IMMEDIATE",
}


def found(databases: list[str] | None = None, **options: Any) -> list[CheckMessage]:
    """Run the checks. ``databases`` adds the one that connects, and ``options`` a queue "q"."""
    with queue(**options) if options else nullcontext():
        messages = run_checks(tags=["vtrr"])
        if databases is not None:
            messages += vtrr_django.checks.databases.check_database_versions(databases=databases)
    return sorted(messages, key=lambda one: str(one.id))


def ids(databases: list[str] | None = None, **options: Any) -> list[str]:
    return [str(one.id) for one in found(databases, **options)]


def only(databases: list[str] | None = None, **options: Any) -> CheckMessage:
    (message,) = found(databases, **options)
    assert message.hint
    assert message.obj
    return message


def queue(**options: Any) -> Any:
    return override_settings(VTRR={"QUEUES": {"q": options}})


@pytest.fixture
def databases(monkeypatch):
    """A function that sets DATABASES, for the checks alone."""

    def set_them(**more: Any) -> None:
        default = {"ENGINE": "django.db.backends.sqlite3", "NAME": "x", "OPTIONS": GOOD_SQLITE}
        handler = ConnectionHandler(copy.deepcopy({DEFAULT_DB_ALIAS: default, **more}))
        monkeypatch.setattr(vtrr_django.checks.databases, "connections", handler)

    return set_them


def sqlite(name: str | Path = "x", **options: Any) -> dict[str, Any]:
    return {"ENGINE": "django.db.backends.sqlite3", "NAME": name, "OPTIONS": options}


def test_without_settings_nothing_is_wrong():
    assert not hasattr(django_settings, "VTRR")
    assert found() == []


# -- E001 to E003: VTRR itself -----------------------------------------------------------


def test_e001_settings_are_wrong():
    with queue(LEASE_SECOND=5):
        message = only()
        assert message in run_checks()
    assert message.id == "vtrr.E001"
    assert "LEASE_SECONDS" in message.msg
    assert message.obj == "settings.VTRR"
    assert "['q']" in message.msg


@pytest.mark.parametrize("vtrr", [None, {"SECRET": 1}, {"QUEUES": {"q": {"RESERVE": 8}}}])
def test_e001_stands_alone(vtrr):
    with override_settings(VTRR=vtrr):
        assert ids(databases=["default"]) == ["vtrr.E001"]


def test_e001_says_where_a_misplaced_setting_belongs():
    assert "VTRR['TENANT_NAMES']" in only(TENANT_NAMES={}).msg


def test_e002_unknown_database():
    message = only(DATABASE="defautl")
    assert message.id == "vtrr.E002"
    assert "'defautl'" in message.msg
    assert "'default'" in str(message.hint)
    assert message.obj == "settings.VTRR['QUEUES']['q']['DATABASE']"


def test_e003_engine_that_cannot_be_imported(monkeypatch):
    monkeypatch.setitem(sys.modules, "vtrr_django.engines.redis.engine", None)
    [message] = [one for one in found(ENGINE="redis") if one.id == "vtrr.E003"]
    assert "vtrr-django[redis]" in message.hint


# -- E005 to E008, W001: databases ---------------------------------------------------------


def test_e005_a_kind_of_database_that_no_engine_speaks(databases):
    databases(other={"ENGINE": "django.db.backends.dummy"})
    (message,) = (message for message in found(DATABASE="other") if message.id == "vtrr.E005")
    assert message.obj == "settings.DATABASES['other']"
    assert found() == [], "no queue uses it"


def test_e006_autocommit_off(databases):
    databases(default=sqlite(**GOOD_SQLITE) | {"AUTOCOMMIT": False})
    message = only()
    assert message.id == "vtrr.E006"
    assert message.obj == "settings.DATABASES['default']['AUTOCOMMIT']"


def test_e007_sqlite_too_old(databases, monkeypatch):
    databases()
    monkeypatch.setattr(sqlite3.dbapi2, "sqlite_version_info", (3, 34, 1))
    message = only()
    assert message.id == "vtrr.E007"
    assert "3.34.1" in message.msg
    monkeypatch.setattr(sqlite3.dbapi2, "sqlite_version_info", (3, 35, 0))
    assert found() == []


@pytest.mark.parametrize(
    ("mariadb", "version", "ok"),
    [
        (True, (10, 5, 22), False),
        (True, (10, 6, 0), True),
        (True, (11, 4, 2), True),
        (False, (5, 7, 44), False),
        (False, (8, 0, 16), False),
        (False, (8, 0, 17), True),
    ],
)
def test_e008_server_too_old(monkeypatch, mariadb, version, ok):
    server = SimpleNamespace(
        vendor="mysql",
        mysql_is_mariadb=mariadb,
        mysql_version=version,
        settings_dict={"AUTOCOMMIT": True},
    )
    monkeypatch.setattr(vtrr_django.checks.databases, "connections", {"default": server})
    with queue():
        assert found() == [], "not without --database"
        assert found(databases=[]) == []
        if ok:
            assert found(databases=["default"]) == []
            return
        message = only(databases=["default"])
    assert message.id == "vtrr.E008"
    assert ".".join(map(str, version)) in message.msg
    assert ("MariaDB" if mariadb else "MySQL") in message.msg


class Closed(SimpleNamespace):
    """A server that nobody may connect to."""

    @property
    def mysql_is_mariadb(self) -> bool:
        raise AssertionError("connected")


@pytest.mark.django_db
def test_e008_connects_only_when_told_to(monkeypatch):
    closed = Closed(vendor="mysql", settings_dict={"AUTOCOMMIT": True})
    monkeypatch.setattr(vtrr_django.checks.databases, "connections", {"default": closed})
    with queue():
        call_command("check")
        call_command("check", "--tag=vtrr")
        with pytest.raises(AssertionError, match="connected"):
            run_checks(tags=["database"], databases=["default"])


def test_e008_looks_only_at_databases_of_queues(monkeypatch):
    good = SimpleNamespace(vendor="postgresql", settings_dict={"AUTOCOMMIT": True})
    handler = {"default": good, "other": Closed(vendor="mysql")}
    monkeypatch.setattr(vtrr_django.checks.databases, "connections", handler)
    with queue():
        assert found(databases=["default", "other"]) == []


@pytest.mark.service("mariadb")
@pytest.mark.django_db(databases=["default", "mariadb"])
def test_e008_is_quiet_about_the_server_of_the_tests():
    with queue(DATABASE="mariadb"):
        assert "vtrr.E008" not in ids(databases=["mariadb"])


@pytest.mark.parametrize(
    ("options", "hint"),
    [
        ({}, GOOD_SQLITE),
        ({"timeout": 20}, GOOD_SQLITE),
        ({"transaction_mode": "IMMEDIATE"}, {"init_command": GOOD_SQLITE["init_command"]}),
        (
            {"init_command": "PRAGMA journal_mode=WAL;", "transaction_mode": "DEFERRED"},
            {"transaction_mode": "IMMEDIATE"},
        ),
        (
            {"init_command": "PRAGMA cache_size=2000;", "transaction_mode": "exclusive"},
            {"init_command": f"{GOOD_SQLITE['init_command']} PRAGMA cache_size=2000;"},
        ),
    ],
    ids=["none", "others", "no WAL", "deferred", "another command"],
)
def test_w001_names_the_options_that_sqlite_lacks(databases, options, hint):
    databases(default=sqlite(**options))
    message = only()
    assert message.id == "vtrr.W001"
    pasted = {"OPTIONS": dict(options)} if options else {}
    exec(message.hint.partition("\n")[2], {"DATABASES": {"default": pasted}})  # noqa: S102
    assert pasted == {"OPTIONS": options | hint}
    databases(default=sqlite(**{**options, **hint}))
    assert found() == [], "the hint is right"


@pytest.mark.parametrize(
    "command",
    ["PRAGMA journal_mode=WAL", "pragma Journal_Mode = 'wal';", 'PRAGMA journal_mode="wal"'],
)
def test_w001_reads_sql(databases, command):
    databases(default=sqlite(init_command=command, transaction_mode="immediate"))
    assert found() == []


def test_w001_sees_a_file_that_was_switched_by_hand(databases, tmp_path):
    path = tmp_path / "db.sqlite3"
    databases(default=sqlite(path, transaction_mode="IMMEDIATE"))
    for mode, expected in (("delete", ["vtrr.W001"]), ("wal", [])):
        connection = sqlite3.connect(path)
        connection.execute("create table if not exists t (x)")
        connection.execute(f"pragma journal_mode={mode}")
        connection.close()
        assert ids() == expected


def test_w001_keeps_the_locks_of_open_connections(databases, tmp_path):
    path = tmp_path / "a b?#%41.sqlite3"
    databases(default=sqlite(path, transaction_mode="IMMEDIATE"))
    with assert_no_commit_is_lost(path), queue():
        assert ids() == []


def test_w001_creates_no_file(databases, tmp_path):
    databases(default=sqlite(tmp_path / "db.sqlite3", transaction_mode="IMMEDIATE"))
    assert ids() == ["vtrr.W001"]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("name", [":memory:", "file:memorydb_default?mode=memory&cache=shared"])
def test_w001_is_quiet_about_memory(databases, name):
    databases(default=sqlite(name))
    assert found() == []


def test_databases_are_checked_once_and_only_if_a_queue_uses_them(databases):
    databases(default=sqlite("x"), other=sqlite("y"))
    with override_settings(VTRR={"QUEUES": {"a": {}, "b": {}}}):
        assert only().obj == "settings.DATABASES['default']['OPTIONS']"


# -- E009, W002 to W004: leases and limits -----------------------------------------------------


@pytest.mark.parametrize(
    ("limits", "ok"),
    [
        ({"soft_time_limit": 20, "time_limit": 29}, True),
        ({"soft_time_limit": 20, "time_limit": 30}, False),
        ({"soft_time_limit": 20}, False),
        ({"time_limit": 20}, False),
        ({}, False),
    ],
)
def test_e009_without_heartbeat_a_task_ends_within_its_lease(limits, ok):
    name = f"checks-{os.getpid()}-{next(_numbers)}"
    with override_settings(VTRR={"QUEUES": {name: {"LEASE_SECONDS": 30, "HEARTBEAT": False}}}):

        @get_queue(name).task(**limits)
        def work(self: Any) -> None: ...

        if ok:
            assert found() == []
            return
        message = only()
    assert message.id == "vtrr.E009"
    assert work.name in message.msg
    assert "LEASE_SECONDS" in message.msg
    with override_settings(VTRR={"QUEUES": {name: {"LEASE_SECONDS": 30}}}):
        assert found() == [], "a lease that is renewed lasts"


@pytest.mark.parametrize(
    ("conf", "own", "runner", "ok"),
    [
        ({"hard": 29, "soft": 20}, {}, "celery", True),
        ({"hard": 29, "soft": 20}, {"base": True}, "celery", False),
        ({"hard": 29}, {"soft_time_limit": 20}, "celery", True),
        ({"hard": 29}, {}, "celery", False),
        ({"hard": 29, "soft": 20}, {"time_limit": 31}, "celery", False),
        ({"hard": 20}, {"soft_time_limit": 25}, "celery", False),
        ({"hard": 29, "soft": 20}, {}, "vtrr_worker", False),
    ],
    ids=str,
)
def test_e009_knows_the_limits_of_celery_s_settings(conf, own, runner, ok, monkeypatch):
    celery = services.need_package("celery")
    app = celery.Celery(broker="memory://", set_as_current=False)
    app.conf.task_time_limit, app.conf.task_soft_time_limit = conf["hard"], conf.get("soft")
    if own.get("base"):
        own = {"base": type("Slow", (celery.Task,), {"abstract": True, "time_limit": 31})}
    name = f"checks-{os.getpid()}-{next(_numbers)}"
    where = f"c-{name}" if runner == "celery" else None
    options = {"LEASE_SECONDS": 30, "HEARTBEAT": False, "CELERY_QUEUE": where}
    monkeypatch.setattr("celery._state._tls.current_app", app)
    with override_settings(VTRR={"QUEUES": {name: options}}):

        @get_queue(name).task(**own)
        def work(self: Any) -> None: ...

        assert ("vtrr.E009" not in ids()) == ok


@pytest.mark.parametrize(("seconds", "expected"), [(4.9, ["vtrr.W002"]), (5, [])])
def test_w002_short_lease(seconds, expected):
    assert ids(LEASE_SECONDS=seconds, RECLAIM_INTERVAL=1) == expected
    with override_settings(
        VTRR={"QUEUES": {"unheard-of": {"LEASE_SECONDS": seconds, "HEARTBEAT": False}}}
    ):
        assert "vtrr.W002" not in ids()


@pytest.mark.parametrize(("interval", "expected"), [(31, ["vtrr.W003"]), (30, [])])
def test_w003_reclaimed_late(interval, expected):
    assert ids(LEASE_SECONDS=30, RECLAIM_INTERVAL=interval) == expected


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"RESERVE": 2, "PARTITION_LIMIT": 7}, ["vtrr.W004"]),
        ({"RESERVE": 2, "PARTITION_LIMIT": 6}, []),
        ({"RESERVE": 2}, []),
        # vtrr_worker runs as many jobs as it is told to.
        ({"PARTITION_LIMIT": 20}, []),
        # So do processes of Celery: without a RESERVE it bounds the triggers that wait.
        ({"PARTITION_LIMIT": 20, "CELERY_QUEUE": "c"}, []),
        ({"PARTITION_LIMIT": 20, "CELERY_QUEUE": "c", "RESERVE": 1}, ["vtrr.W004"]),
    ],
)
def test_w004_limit_that_is_never_reached(options, expected, celery_app):
    assert ids(MAX_CONCURRENCY=8, **options) == expected


@pytest.mark.parametrize(
    ("key", "value"), [("DRAIN_SECONDS", 1), ("RECLAIM_QUEUE", "r"), ("MAX_CONCURRENCY", 20)]
)
def test_w009_settings_that_only_affect_celery(key, value, celery_app):
    message = only(**{key: value})
    assert (message.id, message.obj) == ("vtrr.W009", f"settings.VTRR['QUEUES']['q']['{key}']")
    assert key in message.msg
    assert found(CELERY_QUEUE="c", **{key: value}) == []


def test_w009_accepts_default_values_and_a_reserve():
    assert found(DRAIN_SECONDS=0, RECLAIM_QUEUE=None, MAX_CONCURRENCY=8) == []
    assert found(MAX_CONCURRENCY=20, RESERVE=2) == []


# -- E010, E014, W005, W012: Celery -----------------------------------------------------------


def test_e010_two_queues_on_one_celery_queue():
    queues = {name: {"CELERY_QUEUE": where} for name, where in zip("abc", "xyx", strict=True)}
    with override_settings(VTRR={"QUEUES": queues}):
        messages = [message for message in found() if message.id == "vtrr.E010"]
    (message,) = messages
    assert [name for name in "abc" if repr(name) in message.msg] == ["a", "c"]
    assert message.obj == "settings.VTRR['QUEUES']['c']['CELERY_QUEUE']"
    assert message.hint


@pytest.fixture
def celery_app(monkeypatch):
    """A function that says what Celery app is loaded, whatever other tests loaded."""
    services.need_package("celery")

    def load(**facts: Any) -> None:
        good = {"fallback": False, "default_queue": "celery"}
        found = app_info.AppInfo(**{**good, **facts})
        monkeypatch.setattr(app_info, "app_info", lambda: found)

    from vtrr_django.contrib.celery import inspect as app_info

    load()
    return load


def test_e014_celery_is_not_installed(monkeypatch):
    monkeypatch.setattr(vtrr_django.checks.celery, "find_spec", lambda name: None)
    message = only(CELERY_QUEUE="c")
    assert message.id == "vtrr.E014"
    assert "vtrr_worker --queue q" in str(message.hint)


def test_e015_a_broker_whose_client_is_not_all_there(monkeypatch):
    services.need_package("celery")
    from vtrr_django.contrib.celery import inspect as facts

    def broken() -> None:
        raise ModuleNotFoundError("No module named 'packaging'")

    monkeypatch.setattr(facts, "app_info", broken)
    message = only(CELERY_QUEUE="c")
    assert message.id == "vtrr.E015"
    assert "No module named 'packaging'" in message.msg


def test_w005_no_celery_app(celery_app):
    celery_app(fallback=True)
    assert only(CELERY_QUEUE="c").id == "vtrr.W005"
    assert found() == []


def test_w012_the_default_queue_of_celery(celery_app):
    assert only(CELERY_QUEUE="celery").id == "vtrr.W012"


# -- E011, W006: routers -----------------------------------------------------------------------


class Nowhere:
    def allow_migrate(self, db: str, app_label: str, **hints: Any) -> bool | None:
        return False if app_label == "vtrr_django" else None


class Elsewhere:
    """A router of the project's own that does what VTRRRouter does."""

    def db_for_read(self, model: Any, **hints: Any) -> str | None:
        return "other" if model._meta.app_label == "vtrr_django" else None


@pytest.fixture
def routed(monkeypatch, databases):
    """A function that sets DATABASE_ROUTERS, beside two databases."""

    def set_them(*routers: str) -> None:
        databases(other=sqlite("y", **GOOD_SQLITE), third=sqlite("z", **GOOD_SQLITE))
        monkeypatch.setattr(vtrr_django.checks.databases, "router", ConnectionRouter(list(routers)))

    return set_them


OURS = "vtrr_django.routers.VTRRRouter"


def test_e011_a_router_keeps_the_tables_away(routed):
    routed(f"{__name__}.Nowhere")
    message = only()
    assert message.id == "vtrr.E011"
    assert "'default'" in message.msg
    routed(OURS, f"{__name__}.Nowhere")
    assert found() == [], "the hint is right"


@pytest.mark.parametrize("router_path", [OURS, f"{__name__}.Elsewhere"])
def test_w006_with_a_router(routed, router_path):
    routed(router_path)
    assert found(DATABASE="other") == []


def test_w006_several_databases(routed):
    vtrr = {"QUEUES": {"a": {"DATABASE": "other"}, "b": {"DATABASE": "third"}}}
    routed()
    with override_settings(VTRR=vtrr):
        message = only()
    assert message.id == "vtrr.W006"
    for text in (OURS, "manage.py migrate --database=other", "--database=third"):
        assert text in message.hint
    routed(OURS)
    with override_settings(VTRR=vtrr):
        assert found() == []


def test_w006_is_quiet_where_the_default_database_is_used_too(routed):
    routed()
    with override_settings(VTRR={"QUEUES": {"a": {}, "b": {"DATABASE": "other"}}}):
        assert found() == []


# -- who may use HTTP --------------------------------------------------------------

GOOD_SECRET = "9f2c1e7ab05d4836b7e0aa41c3d98f62"


def secret(value: Any, **more: Any) -> Any:
    return override_settings(VTRR={"SECRET": value, **more})


@pytest.mark.parametrize(
    "value",
    [
        None,
        GOOD_SECRET,
        [GOOD_SECRET],
        [GOOD_SECRET, GOOD_SECRET[::-1]],
        "Zm9vYmFyIGJheiBxdXV4IHF1dXogY29yZ2U",
        "my test of a key: 51 lamps over nine rivers",
        "дом под синей горой, где живёт филин",
    ],
)
def test_a_long_random_secret_is_accepted(value):
    with secret(value):
        assert found() == []


@pytest.mark.parametrize(
    ("value", "why"),
    [
        ("x8Kq", "16"),
        (GOOD_SECRET[:15], "16"),
        (GOOD_SECRET + "\n", "space"),
        (" " + GOOD_SECRET, "space"),
        ("\N{NO-BREAK SPACE}" + GOOD_SECRET, "space"),
        ("a" * 64, ""),
        ("abcab" * 10, ""),
        ("abcdefghijklmnopqrstuvwxyz0123456789", ""),
        ("changeme-changeme-changeme-changeme", ""),
        ("Your_Secret_Key_Goes_Here_1234567890", ""),
        ("correct horse battery staple", ""),
        (django_settings.SECRET_KEY, "SECRET_KEY"),
    ],
)
def test_a_weak_secret_is_an_error_and_is_not_shown(value, why):
    with secret([GOOD_SECRET, value]):
        message = only()
    assert (message.id, message.obj) == ("vtrr.E016", "settings.VTRR['SECRET'][1]")
    assert why in message.msg
    assert value not in f"{message} {message.hint}"


def test_a_former_secret_key_is_an_error():
    with override_settings(SECRET_KEY_FALLBACKS=[GOOD_SECRET]), secret(GOOD_SECRET):
        message = only()
    assert (message.id, message.obj) == ("vtrr.E016", "settings.VTRR['SECRET']")
    assert "SECRET_KEY" in message.msg


@pytest.mark.parametrize("value", [GOOD_SECRET[:16], GOOD_SECRET[:31]])
def test_a_short_secret_is_warned_of(value):
    with secret(value):
        message = only()
    assert (message.id, message.level) == ("vtrr.W016", 30)
    assert str(len(value)) in message.msg
    assert value not in f"{message} {message.hint}"


def test_duplicate_secrets_get_a_warning():
    with secret([GOOD_SECRET, GOOD_SECRET]):
        message = only()
    assert message.id == "vtrr.W016"


@pytest.mark.parametrize(
    ("vtrr", "expected"),
    [
        ({}, []),
        ({"ALLOW_LOOPBACK": False}, []),
        ({"ALLOW_LOOPBACK": True}, ["vtrr.W017"]),
        ({"ALLOW_LOOPBACK": True, "SECRET": GOOD_SECRET}, []),
        ({"ALLOW_LOOPBACK": 1}, ["vtrr.E001"]),
    ],
)
def test_allow_loopback_fails_the_deployment_check(vtrr, expected):
    with override_settings(VTRR=vtrr):
        assert [one.id for one in run_checks(tags=["vtrr"], include_deployment_checks=True)] == (
            expected
        )
        assert "vtrr.W017" not in ids()


# -- W018 -------------------------------------------------------------------------------


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("engine", ["orm", "redis"])
def test_w018_jobs_of_a_renamed_queue(request, settings, engine):
    config, options = {}, {"databases": ["default"], "tags": ["database"]}
    if engine == "redis":
        config = {"ENGINE": "redis", "URL": request.getfixturevalue("disposable_redis").url()}
        options = {"databases": [], "include_deployment_checks": True}
    settings.VTRR = {"QUEUES": {"legacy": config}}
    get_queue("legacy").publish(Note())
    assert "vtrr.W018" not in [one.id for one in run_checks(**options)]

    settings.VTRR = {"QUEUES": {"renamed": config}}

    [message] = [one for one in run_checks(**options) if one.id == "vtrr.W018"]
    assert "legacy" in message.msg
    assert "vtrr.W018" not in [one.id for one in run_checks(databases=None)]


@pytest.mark.django_db
def test_w018_skips_an_unmigrated_database(monkeypatch, django_assert_num_queries):
    monkeypatch.setattr(connection.introspection, "table_names", lambda *args: ["auth_user"])
    with django_assert_num_queries(0):
        assert run_checks(tags=["database"], databases=["default"]) == []


def test_w026_a_rate_that_no_queue_names(settings):
    rates = {"used": "5/s", "forgotten": "1/s", "disabled": None}
    settings.VTRR = {"RATES": rates, "QUEUES": {"a": {"RATE": "used"}, "b": {"RATE": "disabled"}}}
    message = only()
    assert (message.id, message.obj) == ("vtrr.W026", "settings.VTRR['RATES']['forgotten']")


@pytest.mark.parametrize(
    ("queue", "key"),
    [
        ({"RATE": "10.000/d"}, "['RATE']"),
        ({"PARTITION_RATE": "10.000 per day", "RATE": "0.120/s"}, "['PARTITION_RATE']"),
        (
            {"PARTITION_RATE": {"a": "10.000/d", "b": "10,000/d", "c": None}},
            "['PARTITION_RATE']['a']",
        ),
    ],
)
def test_e001_an_ambiguous_rate(settings, queue, key):
    settings.VTRR = {"QUEUES": {"q": queue}}
    message = only()
    assert message.id == "vtrr.E001"
    assert key in message.msg
    assert "Write 10000/d or 10/d." in message.msg


def test_e001_reports_an_ambiguous_shared_rate_once(settings):
    queues = {"a": {"RATE": "api"}, "b": {"RATE": "api"}}
    settings.VTRR = {"RATES": {"api": "1000/M by weight"}, "QUEUES": queues}
    message = only()
    assert message.id == "vtrr.E001"
    assert "1000/30d by weight for months" in message.msg


def test_w026_accepts_the_parsed_settings_of_standalone_queues(settings):
    settings.VTRR = conf.parse({})
    assert list(check_rates()) == []
