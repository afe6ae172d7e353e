"""The example's child processes always end with it. Shell scripts stand in for them."""

import signal
import time
from types import SimpleNamespace

import pytest

from example_project.demo.processes import DemoFailed, Processes, signals_as_interrupts, time_limit
from tests.management.manage import is_running
from tests.races.waiting import until


def start(processes, tmp_path, name, script):
    """Start a script, and return the first line that it prints."""
    processes.start(name, "sh", "-c", script)
    return until((tmp_path / f"{name}.log").read_text, f"{name} to start").splitlines()[0]


def test_a_process_that_ignores_sigterm_is_killed_with_its_children(tmp_path, monkeypatch):
    monkeypatch.setattr("example_project.demo.processes.STOP_SECONDS", 0.05)
    script = "trap '' TERM; sleep 300 & echo $$ $!; wait"

    with pytest.raises(RuntimeError), Processes(tmp_path) as processes:
        pids = start(processes, tmp_path, "worker", script).split()
        raise RuntimeError

    until(lambda: not any(is_running(int(pid)) for pid in pids), "the process and its child to end")


def test_a_process_that_exits_is_reported_and_its_children_are_killed(tmp_path):
    with Processes(tmp_path) as processes:
        child = start(processes, tmp_path, "worker", "sleep 300 & echo $!; echo oops >&2; exit 3")
        with pytest.raises(DemoFailed, match=r"worker.*\b3\b"):
            until(processes.check, "the worker to exit")

    assert f"{child}\noops" in processes.tails()
    until(lambda: not is_running(int(child)), "the child to end")


@pytest.mark.parametrize("second_signal", ["INT", "TERM"])
def test_processes_stop_in_reverse_order_despite_a_second_signal(tmp_path, second_signal):
    order = tmp_path / "order"

    with signals_as_interrupts(), Processes(tmp_path) as processes:
        for name in ("server", "client"):
            on_stop = f"kill -{second_signal} $PPID; echo {name} >> {order}; exit"
            start(processes, tmp_path, name, f"trap '{on_stop}' TERM; sleep 300 & echo ready; wait")

    assert order.read_text().split() == ["client", "server"]


@pytest.fixture
def slow_polls(monkeypatch):
    """Make each of the example's pauses last 50 seconds on its clock."""
    pauses = []
    clock = SimpleNamespace(sleep=pauses.append, monotonic=lambda: 50 * len(pauses))
    monkeypatch.setattr("example_project.demo.processes.time", clock)


def test_a_wait_continues_while_there_is_progress(slow_polls):
    remaining = [count for count in range(1, 100) for _ in range(3)]

    Processes().wait_for("the jobs", lambda: remaining.pop() if remaining else 0)

    assert remaining == []


@pytest.mark.parametrize("remaining", [[5], [5, 6]], ids=["stuck", "going in circles"])
def test_a_wait_without_progress_fails(slow_polls, remaining):
    polls = 5 * remaining
    with pytest.raises(DemoFailed, match="the jobs"):
        Processes().wait_for("the jobs", polls.pop)


def test_the_time_limit_interrupts_a_wait_and_is_then_cancelled():
    with pytest.raises(DemoFailed, match=r"0\.05"), time_limit(0.05):
        time.sleep(30)

    assert signal.getitimer(signal.ITIMER_REAL)[0] == 0


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_becomes_an_interrupt(number):
    original = signal.signal(number, signal.SIG_DFL)  # nohup ignores SIGHUP.
    try:
        with pytest.raises(KeyboardInterrupt), signals_as_interrupts():
            signal.raise_signal(number)
        assert signal.getsignal(number) is signal.SIG_DFL
    finally:
        signal.signal(number, original)
