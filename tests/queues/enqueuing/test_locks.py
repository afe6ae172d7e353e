"""A queue's engine, asked for by several threads at once and in forked processes."""

from __future__ import annotations

import sys
import threading
from typing import Any

import pytest
from django.test import override_settings

from tests import launcher
from tests.races.threads import together
from vtrr_django import Queue, conf
from vtrr_django.engines.base import Engine
from vtrr_django.engines.sql.engine import SQLEngine

made: list[Engine] = []
pause = threading.Event()


class SlowEngine(SQLEngine):
    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        made.append(self)
        pause.wait(0.1)


def test_threads_that_come_at_once_share_an_engine(monkeypatch):
    made.clear()
    queue = Queue("slow")

    def ask() -> tuple[Engine, Any, Any]:
        engine = queue.engine
        return engine, engine.on_reclaimed, engine.shares_of

    monkeypatch.setitem(conf.ENGINES, "orm", f"{__name__}.SlowEngine")
    with override_settings(VTRR={"QUEUES": {"slow": {}}}):
        found = together(*[ask] * 8)
    assert len(made) == 1
    assert {engine for engine, _, _ in found} == set(made)
    assert {hook for _, hook, _ in found} == {queue._on_reclaimed}
    assert {hook for _, _, hook in found} == {queue.limits.shares_of}


FORKING = """
import contextlib, os, sys, threading
import django
from django.conf import settings
settings.configure(
    INSTALLED_APPS=["vtrr_django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    VTRR={"QUEUES": {"a": {"ENGINE": "orm"}, "b": {"CELERY_QUEUE": "c"}}},
)
django.setup()
from vtrr_django import get_queue
a, b = get_queue("a"), get_queue("b")
from vtrr_django.queues import registry
from vtrr_django.api import polling, maintenance
from vtrr_django.liteworks import queues
maintenance.maintain(a)
def locks():
    owners = [a, b.dispatcher, registry, polling.polls, maintenance, queues]
    owners += maintenance._known.values()
    return [one for owner in owners for one in vars(owner).values() if hasattr(one, "locked")]
held, go = threading.Event(), threading.Event()
def hold():
    with contextlib.ExitStack() as stack:
        for lock in locks():
            stack.enter_context(lock)
        held.set()
        go.wait()
threading.Thread(target=hold, daemon=True).start()
held.wait()
child = os.fork()
if not child:
    os._exit(1 if any(lock.locked() for lock in locks()) else 7)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


@pytest.mark.extended
@pytest.mark.skipif(sys.platform == "win32", reason="it does not fork")
def test_a_forked_process_does_not_wait_for_a_thread_that_was_not_forked():
    ended = launcher.run("-W", "ignore", "-c", FORKING)
    assert ended.status == 7, ended.err
