"""The ``isolated_queues`` and ``fakeredis_queues`` fixtures, and the isolation of other tests.

pytest loads this module in every project that has the package installed, so it imports Django
only if pytest-django has loaded a project's settings.
"""

# ruff: noqa: PLC0415

from __future__ import annotations

import sys
from collections.abc import Collection, Iterator
from contextlib import AbstractContextManager, ExitStack, nullcontext
from importlib.util import find_spec

import pytest

_FIXTURES = ("fakeredis_queues", "isolated_queues")
"""If a test has both, the first wins, because a project may give every test the second."""

_MARKER_PARAMETERS = (
    "transaction",
    "reset_sequences",
    "databases",
    "serialized_rollback",
    "available_apps",
)

_ACTIVE = pytest.StashKey[str]()
"""The fixture whose isolation covers the whole test."""


@pytest.fixture
def isolated_queues(request: pytest.FixtureRequest) -> Iterator[None]:
    """Keep every queue's jobs in the test database, and send nothing to Redis or Celery."""
    with _set_up(request, "isolated_queues"):
        yield


@pytest.fixture
def fakeredis_queues(request: pytest.FixtureRequest) -> Iterator[None]:
    """Keep the jobs of Redis queues in an empty fakeredis, and send nothing to Redis or Celery."""
    if not _has_fakeredis():
        message = 'The fakeredis_queues fixture needs a package. Run: pip install "fakeredis[lua]"'
        pytest.fail(message, pytrace=False)
    with _set_up(request, "fakeredis_queues"):
        yield


def _set_up(request: pytest.FixtureRequest, fixture: str) -> AbstractContextManager[None]:
    if not _has_django(request.config):
        pytest.fail(
            f"The {fixture} fixture needs a test database. Install pytest-django and set "
            "DJANGO_SETTINGS_MODULE.",
            pytrace=False,
        )
    isolation: AbstractContextManager[None] = nullcontext()
    if request.node.stash.get(_ACTIVE, None) not in (fixture, _FIXTURES[0]):
        # The test has requested the fixture with getfixturevalue().
        _allow_databases(request.node, fixture)
        isolation = _isolation(fixture)
    request.getfixturevalue("db")
    return isolation


def pytest_sessionstart(session: pytest.Session) -> None:
    """Isolate the queues from collection onward, even if no test database is created."""
    if _has_django(session.config):
        from vtrr_django.queues.enqueuing.detect_tests import pytest_session

        stack = ExitStack()
        stack.enter_context(pytest_session())
        session.config.add_cleanup(stack.close)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Have pytest-django create the queues' test databases and allow access to them."""
    if (fixture := _fixture_of(item)) is not None:
        _allow_databases(item, fixture)


def _allow_databases(item: pytest.Item, fixture: str) -> None:
    from vtrr_django.testing.isolation import with_queue_databases

    marker = item.get_closest_marker("django_db", pytest.mark.django_db.mark)
    options = dict(zip(_MARKER_PARAMETERS, marker.args, strict=False), **marker.kwargs)
    options["databases"] = with_queue_databases(options.get("databases") or ["default"])
    if fixture == "fakeredis_queues":
        options["transaction"] = True  # Jobs are only pushed to Redis after a commit.
    item.add_marker(pytest.mark.django_db(**options), append=False)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Also isolate the fixtures that a test sets up before ours."""
    if (fixture := _fixture_of(item)) is None:
        yield
        return
    item.stash[_ACTIVE] = fixture
    with _isolation(fixture):
        yield


def _isolation(fixture: str) -> AbstractContextManager[None]:
    from vtrr_django.testing.isolation import FakeRedisIsolation, isolate_queues

    is_fake = fixture == "fakeredis_queues" and _has_fakeredis()  # If not, the fixture fails.
    return FakeRedisIsolation() if is_fake else isolate_queues()


def _has_fakeredis() -> bool:
    return all(map(find_spec, ("fakeredis", "lupa")))


def _fixture_of(item: pytest.Item) -> str | None:
    names: Collection[str] = getattr(item, "fixturenames", ())
    fixture = next((name for name in _FIXTURES if name in names), None)
    return fixture if fixture and _has_django(item.config) else None


def _has_django(config: pytest.Config) -> bool:
    has_pytest_django = hasattr(config.option, "reuse_db")
    conf = sys.modules.get("django.conf")
    return has_pytest_django and conf is not None and conf.settings.configured
