"""Fixtures of the client's tests."""

import pytest

from tests.api.server import (
    closed_port,
)
from tests.client.fakes import FakeApi
from vtrr_django.client import transport


@pytest.fixture
def api(monkeypatch):
    """The API in memory; between two tries almost no time passes."""
    monkeypatch.setattr(transport, "MIN_BACKOFF", 0.001)
    monkeypatch.setattr(transport, "MAX_BACKOFF", 0.002)
    return FakeApi()


@pytest.fixture
def queue(api):
    return api.queue()


@pytest.fixture
def closed_url():
    """A URL that refuses connections."""
    with closed_port() as port:
        yield f"http://127.0.0.1:{port}"
