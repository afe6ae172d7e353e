"""The server that starts the processes of other tests."""

import os
import signal

import pytest

from tests import launcher


def test_it_survives_a_second_signal_while_it_reports_an_exit(monkeypatch):
    monkeypatch.setattr(launcher, "_serve", serve_with_extra_signals)
    assert launcher.run("-c", "raise SystemExit(3)", preload=__name__).status == 3


def serve_with_extra_signals(preload):
    wait = os.waitpid

    def wait_and_signal(*args):
        if (ended := wait(*args))[0]:
            signal.raise_signal(signal.SIGCHLD)
        return ended

    os.waitpid = wait_and_signal
    launcher._serve(preload)


ENDING = """
import atexit, sys, threading
class Finalized:
    def __del__(self, write=sys.stdout.write): write("finalizer")
kept = Finalized()
atexit.register(print, "atexit")
threading.Thread(target=lambda: (threading.main_thread().join(), print("thread"))).start()
sys.exit(3)
"""


@pytest.mark.parametrize(
    ("options", "expected"),
    [([], ["thread", "atexit"]), (["-W", "error"], ["thread", "atexit", "finalizer"])],
)
def test_an_exit_only_skips_finalizers_and_only_without_warnings(options, expected):
    ended = launcher.run(*options, "-c", ENDING)
    assert (ended.status, ended.out.split()) == (3, expected)
