"""The server's signal handlers take no locks, because they can interrupt any code."""

from __future__ import annotations

import sys
import threading
from types import FrameType, SimpleNamespace
from typing import Any

import pytest
from django.http import HttpRequest

from tests.races.waiting import WAIT_TIMEOUT
from vtrr_django.api import polling
from vtrr_django.api.polling import LongPolls
from vtrr_django.domain.leasing.request import LeaseReply


def ends_though_interrupted_anywhere(handle: Any) -> bool:
    """Call a signal handler in a thread, and at every line of it once more, as signals come."""

    def run() -> None:
        def interrupt(frame: FrameType, event: str, _: Any) -> Any:
            if event == "line":
                sys.settrace(None)
                handle()
                sys.settrace(interrupt)
            return interrupt

        sys.settrace(interrupt)
        try:
            handle()
        finally:
            sys.settrace(None)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(WAIT_TIMEOUT)
    return not thread.is_alive()


def test_a_second_signal_in_the_midst_of_the_first_finds_no_lock():
    made = LongPolls(threads=2)
    assert ends_though_interrupted_anywhere(made.stop)
    assert made.poll(None, LeaseReply, 10, HttpRequest()) == (LeaseReply(), polling.RETRY_AFTER)


def test_a_process_that_is_to_end_at_once_takes_no_lock_of_its_pool():
    from vtrr_django.api.gunicorn_worker import BufferingWorker

    def shut_down(**_: Any) -> None:
        raise AssertionError("the main loop may hold its lock")

    worker = BufferingWorker.__new__(BufferingWorker)
    worker.tpool = SimpleNamespace(shutdown=shut_down)
    worker.cfg = SimpleNamespace(worker_int=lambda _: None)
    with pytest.raises(SystemExit):
        worker.handle_quit(3, None)
