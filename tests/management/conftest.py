"""Two queues in SQLite, with a task each."""

from __future__ import annotations

from typing import Any, NamedTuple

import pytest
from django.test import override_settings

from vtrr_django import Queue, get_queue

VTRR = {"QUEUES": {"mails": {"PARTITION_LIMIT": 7, "SHARES": {"big": 5}}, "uploads": {}}}


class Shop(NamedTuple):
    """A queue of the project, its task, and another queue."""

    mails: Queue
    send: Any
    uploads: Queue


def send(self: Any, number: int = 0) -> None:
    """Do nothing."""


@pytest.fixture
def shop(transactional_db):
    with override_settings(VTRR=VTRR):
        mails, uploads = get_queue("mails"), get_queue("uploads")
        yield Shop(mails, mails.task(send), uploads)


@pytest.fixture
def only_mails(shop):
    with override_settings(VTRR={"QUEUES": {"mails": VTRR["QUEUES"]["mails"]}}):
        yield shop


@pytest.fixture
def small_chunks(monkeypatch):
    """Make vtrr_requeue handle two jobs at a time."""
    monkeypatch.setattr("vtrr_django.queues.requeue._CHUNK", 2)
