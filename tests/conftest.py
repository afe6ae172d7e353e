"""Hooks and fixtures for all tests: servers, Hypothesis profiles and cleanup."""

from __future__ import annotations

import gc
import json
import os
import signal
from collections.abc import Mapping
from functools import cache, partialmethod
from pathlib import Path
from typing import Any

import pytest
import redis
from django.core.management import call_command
from django.db import connections
from django.test import TransactionTestCase
from django.urls import clear_script_prefix
from hypothesis import settings

try:
    from celery import _state as celery_state
except ImportError:
    celery_state = None

from tests import services
from tests.own_redis import PROGRAM, OwnRedis

pytest_plugins = ["tests.store_fixtures"]
pytest.register_assert_rewrite("tests.admin.helpers")

# There is no deadline because the first example of a database test pays for the connection.
# pytest-randomly doesn't seed Hypothesis, so the quick profile always tries the same examples.
settings.register_profile("quick", deadline=None, max_examples=20, derandomize=True)
settings.register_profile(
    "long", deadline=None, max_examples=200, derandomize=False, print_blob=True
)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE") or "quick")

# A shell that starts a run in the background has it ignore Ctrl-C, which the processes that
# tests start, and stop that way, would inherit.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers() -> int:
    """Use more processes than cores, because many tests wait for a server or a worker."""
    return min(8, 2 * (os.cpu_count() or 1))


DATABASES = pytest.StashKey[list[str]]()
"""The databases of this run, once there are any."""

SMOKE = frozenset(Path(__file__).with_name("smoke.txt").read_text("utf-8").splitlines())

RUN_FIRST = tuple(
    f"tests/{name}"
    for name in ("browser", "chaos", "contrib", "example", "management", "outages", "races")
)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector):
    """Start each process at another folder, so that only one has to compile each new test file."""
    report = yield
    worker = getattr(collector.config, "workerinput", None)
    if worker and collector.nodeid == "tests" and report.passed:
        first = len(report.result) * int(worker["workerid"][2:]) // worker["workercount"]
        report.result = report.result[first:] + report.result[:first]
    return report


def pytest_itemcollected(item: pytest.Item) -> None:
    for mark in _marks_of_folders(item.config, item.path):
        item.add_marker(mark)
    if item.nodeid in SMOKE:
        item.add_marker(pytest.mark.smoke)


@cache
def _marks_of_folders(config: pytest.Config, path: Path) -> list[pytest.MarkDecorator]:
    """The ``pytestmark`` list of a conftest.py applies to all tests in and below its folder."""
    conftests = [config.pluginmanager.get_plugin(str(one / "conftest.py")) for one in path.parents]
    return [mark for conftest in conftests for mark in getattr(conftest, "pytestmark", ())]


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]):
    """Start the long files first, so that all processes finish at about the same time."""
    if hasattr(config, "workerinput"):  # They must agree on the order, wherever they started.
        items.sort(key=lambda item: item.path)
    yield
    items.sort(key=lambda item: not item.nodeid.startswith(RUN_FIRST))


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Pause the garbage collector. Don't add gc.freeze(), which breaks a check in Hypothesis."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


def pytest_report_header() -> list[str]:
    missing = [services.why_missing(alias) for alias in services.SERVICES]
    if services.why_missing("redis") and not services.in_ci():
        missing.append("The redis store uses fakeredis.")
    return [
        f"databases: {', '.join(connections)}",
        *(reason for reason in missing if reason),
    ]


def pytest_terminal_summary(terminalreporter, exitstatus, config):
    if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and "not slow" in config.option.markexpr:
        terminalreporter.write_line("To include extended and slow tests, use make test-all.")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    for mark in item.iter_markers("service"):
        services.need(mark.args[0])


@pytest.fixture(scope="session")
def _names_before():
    """The databases that settings name, before those of this run stand in for them."""
    return {alias: str(connections[alias].settings_dict["NAME"]) for alias in connections}


@pytest.fixture(scope="session")
def django_db_setup(request, _names_before, django_db_setup):
    """Let the processes that tests start work in the databases of this run."""
    names = {alias: str(connections[alias].settings_dict["NAME"]) for alias in connections}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("VTRR_TEST_DATABASES", json.dumps(names))
        # Not one that no test needs, and that is still the one that settings name.
        made = [alias for alias, name in names.items() if name != _names_before[alias]]
        request.config.stash[DATABASES] = made
        yield
        request.config.stash[DATABASES] = []


@pytest.fixture(autouse=True, scope="session")
def _reuse_connections():
    """Keep connections open until the end of a module. Reconnecting takes longer than many tests.

    A test that changes a connection's session settings must restore them or close it.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TransactionTestCase, "_should_reload_connections", lambda self: False)
        yield


@pytest.fixture(autouse=True, scope="module")
def _no_rows_left(request, django_db_blocker):
    """Empty the module's databases, because no rollback undoes what other processes wrote."""
    yield
    module, used = request.node.nodeid, {"default"}
    for item in request.session.items:
        if item.nodeid.startswith(module) and (marker := item.get_closest_marker("django_db")):
            aliases = marker.kwargs.get("databases") or ()
            used.update(connections if aliases == "__all__" else aliases)
    with django_db_blocker.unblock():
        for alias in used.intersection(request.config.stash.get(DATABASES, [])):
            call_command("flush", database=alias, interactive=False, verbosity=0)
        connections.close_all()


@pytest.fixture(autouse=True)
def _no_script_prefix():
    """Reset the URL prefix, which a WSGI request sets for its whole thread."""
    yield
    clear_script_prefix()


@pytest.fixture(autouse=True)
def _current_celery_app():
    """Restore the current Celery app. Closing an app doesn't do that."""
    if celery_state is None:
        yield
        return
    current = celery_state._tls.current_app
    yield
    celery_state._tls.current_app = current


@pytest.fixture(autouse=True, scope="module")
def _no_celery_app_left():
    """Close the module's apps, on which the queues of later tests would register their tasks.

    With Django, the first app of a process also becomes Celery's default.
    """
    if celery_state is None:
        yield
        return
    before, default = set(celery_state._get_active_apps()), celery_state.default_app
    yield
    celery_state.set_default_app(default)
    for app in set(celery_state._get_active_apps()) - before:
        if app.finalized:
            app.close()


@pytest.fixture(autouse=True, scope="session")
def _redis_closes_its_sockets():
    """Keep the garbage collector from finalizing a socket before its Redis connection.

    redis-py closes the socket when the connection is collected. If both are collected together,
    the socket can come first, and its ResourceWarning fails whichever test is running.
    """
    sockets = []

    def connect_and_keep(connection, connect):
        socket = connect(connection)
        sockets.append(socket)
        return socket

    with pytest.MonkeyPatch.context() as patch:
        for kind in (redis.Connection, redis.UnixDomainSocketConnection):
            patch.setattr(kind, "_connect", partialmethod(connect_and_keep, kind._connect))
        yield
    for socket in sockets:  # Otherwise the same can happen in pytest's final collection.
        socket.close()


@pytest.fixture
def own_redis():
    """A function that starts a new Redis server. Prefer ``disposable_redis`` if one is enough."""
    services.need_program(PROGRAM)
    servers: list[OwnRedis] = []

    def start(config: Mapping[str, Any] | None = None, **options: Any) -> OwnRedis:
        servers.append(OwnRedis(config, **options))
        return servers[-1]

    yield start
    for server in servers:
        server.close()


@pytest.fixture
def without_job_records(monkeypatch):
    monkeypatch.setattr(
        "tests.contract.redis_store.RedisStore.defaults", {"RELIABLE_ENQUEUE": False}
    )
