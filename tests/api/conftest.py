"""``store`` as in the contract, a queue in it, and whoever asks about that over HTTP."""

import threading
from contextlib import ExitStack

import pytest

from tests.api.api_client import Api
from tests.api.server import (
    running_server,
)
from tests.api.signing import SECRET, SignedClient
from vtrr_django.api import auth, maintenance


@pytest.fixture(autouse=True)
def machine(monkeypatch):
    """Whether this machine gets in without a secret: it does, as where ``vtrr_serve`` serves it."""
    event = threading.Event()
    event.set()
    monkeypatch.setattr(auth, "loopback_allowed", event)
    monkeypatch.setattr(auth, "_loopback_warned", threading.Event())
    return event


@pytest.fixture(autouse=True)
def _reset_maintenance(monkeypatch):
    """Forget when earlier tests' requests ran maintenance."""
    monkeypatch.setattr(maintenance, "_known", {})


@pytest.fixture
def make_queue(make_queue, settings):
    """Also mount the API."""
    settings.ROOT_URLCONF = "vtrr_django.api.urls"
    settings.MIDDLEWARE = []
    return make_queue


@pytest.fixture
def serve(tmp_path_factory, transactional_db):
    """A function that starts a server for this test only."""
    with ExitStack() as stack:
        yield lambda *arguments, **options: stack.enter_context(
            running_server(tmp_path_factory.mktemp("server"), *arguments, **options)
        )


@pytest.fixture
def queue(make_queue):
    return make_queue(LEASE_SECONDS=30)


@pytest.fixture
def api(queue):
    """Somebody on this machine, where no secret is set."""
    return Api(queue.name)


@pytest.fixture
def site(settings):
    """Settings of a project that mounts the API and has a secret."""
    settings.ROOT_URLCONF = "vtrr_django.api.urls"
    settings.ALLOWED_HOSTS = ["*"]
    settings.VTRR = {"SECRET": SECRET, "QUEUES": {"default": {}}}


# -- endpoints that tell what they got (tests/api/urls.py) ---------------------------


@pytest.fixture
def echoes(settings):
    """Settings of a project that serves ``tests.api.urls``, to whoever has the secret."""
    settings.ROOT_URLCONF = "tests.api.urls"
    settings.ALLOWED_HOSTS = ["*"]
    settings.MIDDLEWARE = [
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ]
    settings.VTRR = {"SECRET": SECRET, "QUEUES": {"default": {}, "mails": {}}}
    return settings


@pytest.fixture
def signed(echoes):
    """Somebody who has the secret."""
    return SignedClient()
