"""Fixtures of the client's tests: the API in memory, and servers in processes of their own."""

from __future__ import annotations

import pytest

from tests.api.server import (
    closed_port,
)
from tests.client.fakes import FakeApi
from tests.client.processes import Server
from vtrr_django.client import transport


@pytest.fixture
def api(monkeypatch):
    """The API in memory; between two tries almost no time passes."""
    monkeypatch.setattr(transport, "MIN_BACKOFF", 0.001)
    monkeypatch.setattr(transport, "MAX_BACKOFF", 0.002)
    return FakeApi()


@pytest.fixture
def start_server(tmp_path, settings):
    """Return what starts ``vtrr_serve`` with the settings of the test; it ends with the test."""
    servers: list[Server] = []

    def start() -> Server:
        servers.append(Server(tmp_path, settings.VTRR))
        servers[-1].start()
        return servers[-1]

    yield start
    for server in servers:
        server.close()


@pytest.fixture
def closed_url():
    """A URL that refuses connections."""
    with closed_port() as port:
        yield f"http://127.0.0.1:{port}"
