"""Queues, logged-in clients and smaller limits for the admin tests."""

import pytest
from django.contrib.auth.models import User
from django.test import override_settings

from tests.admin.helpers import LIMITS, log_in
from tests.api.signing import staff_user

pytestmark = [pytest.mark.admin_versions]


@pytest.fixture(autouse=True, scope="module")
def _urls():
    with override_settings(ROOT_URLCONF="tests.admin.urls"):
        yield


@pytest.fixture(autouse=True)
def _sessions_in_memory(settings):
    """Save the queries that load and store the session, a tenth of the time of these tests."""
    settings.SESSION_ENGINE = "django.contrib.sessions.backends.cache"


@pytest.fixture
def queue(make_queue):
    return make_queue()


@pytest.fixture
def alias(request, settings, db):
    """The database of the queues "one" and "two". ``on_databases()`` parametrizes it."""
    name = getattr(request, "param", "default")
    settings.VTRR = {"QUEUES": {"one": {"DATABASE": name}, "two": {"DATABASE": name}}}
    return name


@pytest.fixture
def limits(monkeypatch):
    """A function that overrides the admin's limits that have no setting."""

    def override(**values):
        for name, value in values.items():
            monkeypatch.setattr(LIMITS[name], value)

    return override


@pytest.fixture
def small_chunks(limits):
    """Make each request of a bulk action process two jobs."""
    limits(bulk_chunk=2, bulk_seconds=0.0, bulk_poll_interval=0.005, bulk_lock_timeout=120)


@pytest.fixture
def staff(db):
    """A function that returns a client for a new staff user with the given permissions."""
    return lambda *permissions, **fields: log_in(staff_user(*permissions, **fields))


@pytest.fixture
def root(db):
    """A client for a superuser."""
    return log_in(User.objects.create_superuser("root"))
