"""The ``isolated_queues`` fixture.

pytest loads this module in every project that has the package installed, so it imports Django
only for tests that use the fixture.
"""

# ruff: noqa: PLC0415

from __future__ import annotations

from collections.abc import Iterator

import pytest


@pytest.fixture
def isolated_queues(request: pytest.FixtureRequest) -> Iterator[None]:
    """Keep every queue's jobs in the test database, and send nothing to Redis or Celery."""
    if not _has_django(request.config):
        pytest.fail(
            "The isolated_queues fixture needs a test database. Install pytest-django and set "
            "DJANGO_SETTINGS_MODULE.",
            pytrace=False,
        )
    from vtrr_django.testing import isolate_queues

    request.getfixturevalue("db")
    with isolate_queues():
        yield


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Also isolate the fixtures that a test sets up before ``isolated_queues``."""
    if not _is_isolated(item):
        yield
        return
    from vtrr_django.testing import isolate_queues

    with isolate_queues():
        yield


def pytest_itemcollected(item: pytest.Item) -> None:
    """Have pytest-django create the queues' test databases and allow access to them."""
    if _is_isolated(item):
        from vtrr_django.testing.isolation import with_queue_databases

        marker = item.get_closest_marker("django_db", pytest.mark.django_db.mark)
        databases = with_queue_databases(marker.kwargs.get("databases") or ["default"])
        options = {**marker.kwargs, "databases": databases}
        item.add_marker(pytest.mark.django_db(*marker.args, **options), append=False)


def _is_isolated(item: pytest.Item) -> bool:
    return "isolated_queues" in getattr(item, "fixturenames", ()) and _has_django(item.config)


def _has_django(config: pytest.Config) -> bool:
    from django.conf import settings

    has_pytest_django = hasattr(config.option, "reuse_db")
    return has_pytest_django and settings.configured
