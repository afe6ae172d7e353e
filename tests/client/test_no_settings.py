"""The client in processes that have no Django settings, nor all of what may be installed."""

from __future__ import annotations

import pytest

from tests import launcher

RUN = """
from dataclasses import dataclass

import vtrr_django.tasks.task
from tests.client.fakes import FakeApi
from vtrr_django import Discard, RetryPolicy, Snooze, ValidationError
from vtrr_django.client import Liteworks, RemoteQueue

queue = FakeApi().queue()

@dataclass
class Note:
    text: str

@queue.handler(policy=RetryPolicy(max_retries=1))
async def keep(note: Note):
    print("kept", note.text)

@queue.task
def shout(self, text):
    print("shouted", text, self.request.retries)

queue.publish(Note("a"), delay=0)
shout.enqueue("b", partition_key="acme")
worker = queue.worker(poll_interval=0.01)
worker.install_signal_handlers()
print(worker.run_burst().succeeded, queue.stats()["ready"])
print(Liteworks(base_url="https://jobs.test", secret="s").queue.name)

import datetime
try:
    queue.publish(Note("a"), scheduled_at=datetime.datetime(2027, 1, 1))
except ValidationError as error:
    print(error.path)

import sys
from django.conf import settings
assert not settings.configured
assert "vtrr_django.queues.queue" not in sys.modules
"""

NO_HTTPX = """
import sys
sys.modules["httpx"] = None
from vtrr_django import ConfigurationError
from vtrr_django.client import Liteworks
for arguments in ({"base_url": "https://jobs.test"}, {}):
    try:
        Liteworks(**arguments)
    except ConfigurationError as error:
        print(error)
try:
    from vtrr_django.client import RemoteQueue
except ImportError as error:
    print(error)
"""


def python(code: str) -> str:
    ended = launcher.run(
        "-W", "error", "-c", code, env={"DJANGO_SETTINGS_MODULE": None}, fresh=True
    )
    assert ended.status == 0, ended.err
    return ended.out


@pytest.mark.extended
def test_all_works_without_settings():
    assert python(RUN).splitlines() == [
        "kept a",
        "shouted b 0",
        "2 0",
        "default",
        "scheduled_at",
    ]


@pytest.mark.extended
def test_missing_httpx_and_settings_are_explained():
    no_httpx, no_settings, import_error = python(NO_HTTPX).splitlines()
    assert import_error == no_httpx
    assert "vtrr-django[client]" in no_httpx
    assert "DJANGO_SETTINGS_MODULE" in no_settings
    assert "base_url" in no_settings
