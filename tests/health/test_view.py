"""The health view and its permissions."""

from typing import Any

import pytest
from django.contrib.auth.models import Permission, User
from django.test import Client, RequestFactory
from django.urls import path

import vtrr_django.health
from tests.health.conftest import atomic_database_down
from tests.health.test_workers import put
from tests.races.roles import Note
from vtrr_django import get_queue
from vtrr_django.health import health

urlpatterns = [path("health/", vtrr_django.health.health)]

pytestmark = pytest.mark.django_db(transaction=True)

CANARY = "CANARY"


@pytest.fixture
def client(settings):
    settings.ROOT_URLCONF = __name__
    settings.VTRR = {"QUEUES": {"q": {}}, "SECRET": CANARY}
    return Client()


@pytest.fixture
def user(client):
    made = User.objects.create_superuser("root")
    client.force_login(made)
    return made


def test_only_a_critical_status_is_a_503(client, request):
    response = client.get("/health/")
    assert (response.status_code, response.json()) == (200, {"status": "ok"})
    assert "no-store" in response.headers["cache-control"]
    put(get_queue("q"))
    response = client.get("/health/")
    assert (response.status_code, response.json()["status"]) == (200, "warning")
    request.getfixturevalue("no_grace_period")
    response = client.get("/health/")
    assert (response.status_code, response.json()["status"]) == (503, "critical")
    assert client.head("/health/").status_code == 503
    assert client.post("/health/").status_code == 405


@pytest.mark.parametrize(
    ("staff", "active", "permission", "reads"),
    [
        (True, True, True, True),
        (True, True, False, False),
        (False, True, True, False),
        (True, False, True, False),
    ],
)
def test_findings_are_for_staff_who_may_view_queues(client, user, staff, active, permission, reads):
    if permission:
        user.user_permissions.add(Permission.objects.get(codename="view_queuestate"))
    user.is_staff, user.is_active, user.is_superuser = staff, active, False
    user.save()
    told = client.get("/health/").json()
    assert ("queues" in told) == reads
    assert reads or told == {"status": "ok"}


def test_a_project_whose_pages_need_a_log_in(client, settings):
    """A monitor would be led to the log-in page, and take that for an answer."""
    settings.MIDDLEWARE = [
        *settings.MIDDLEWARE,
        "django.contrib.auth.middleware.LoginRequiredMiddleware",
    ]
    assert client.get("/health/").json() == {"status": "ok"}


def test_it_needs_no_users(client):
    response = health(RequestFactory().get("/"))
    assert response.status_code == 200
    assert response.content == b'{"status": "ok"}'


def test_a_database_that_is_down(client, user, tmp_path):
    """Sessions and users are in it too, and each request is to be a transaction."""
    with atomic_database_down("default", tmp_path):
        response = client.get("/health/")
    assert response.status_code == 503
    assert response.json() == {"status": "critical"}
    assert client.get("/health/").status_code == 200


@pytest.mark.service("postgres")
@pytest.mark.django_db(transaction=True, databases=["default", "postgres"])
@pytest.mark.parametrize("own", [True, False])
def test_another_database_that_is_down(client, tmp_path, settings, own):
    """Each request is to be a transaction in it, whether or not it has a queue."""
    settings.VTRR = {"QUEUES": {"q": {"DATABASE": "postgres" if own else "default"}}}
    with atomic_database_down("postgres", tmp_path):
        response = client.get("/health/")
    assert response.status_code == (503 if own else 200)
    assert response.json()["status"] == ("critical" if own else "ok")


def test_tenants_arguments_and_secrets_are_not_shown(
    client, user, no_grace_period, own_redis, settings
):
    server = own_redis({"requirepass": CANARY})
    settings.VTRR = {
        "QUEUES": {
            "q": {"HEALTH_MAX_READY": 0},
            "down": {"ENGINE": "redis", "URL": server.url()},
            "up": {"ENGINE": "redis", "URL": server.url()},
        },
        "SECRET": CANARY,
    }

    def explode(self: Any, text: str) -> None:
        raise ValueError(text)

    for name in ("q", "up"):
        queue = get_queue(name)
        task = queue.task(explode)
        for _ in range(2):
            task.enqueue(CANARY, partition_key="CANARY & Sons")
        [job] = queue.lease()
        assert queue.fail(job, CANARY)
        queue.measure("me")
    get_queue("down").publish(Note())
    for server_is_up in (True, False):
        if not server_is_up:
            server.stop()
        response = client.get("/health/")
        assert response.status_code == 503
        assert "sentence" in response.text
        assert CANARY not in response.text
        assert "Sons" not in response.text
