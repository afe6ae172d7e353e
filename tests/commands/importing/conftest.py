"""``store`` as in the contract, a queue in it with one handler, and a file."""

from __future__ import annotations

from typing import Any

import pytest

from tests.commands.importing.files import File, send_email
from vtrr_django import Queue, get_queue


@pytest.fixture
def make_queue(store, settings):
    """Return what declares a queue."""

    def make(**config: Any) -> Queue:
        name = store.new_name()
        settings.VTRR = {"QUEUES": {name: store.settings(**config)}}
        queue = get_queue(name)
        queue.handler(send_email)
        return queue

    return make


@pytest.fixture
def queue(make_queue):
    return make_queue()


@pytest.fixture
def file(tmp_path):
    return File(tmp_path)
