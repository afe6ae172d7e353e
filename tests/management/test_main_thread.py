"""A process with one slot runs its jobs on the main thread."""

import os
import signal

import pytest

from tests.management.manage import is_running, run_burst, start_worker
from tests.management.output import numbers
from tests.management.project import enqueue, install
from tests.races.waiting import until
from vtrr_django.models import Job

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("transactional_db")]

HEAD = """
    import asyncio, decimal, os, pathlib, signal, socket, subprocess, tempfile, threading, time
    from vtrr_django import SoftTimeLimitExceeded

    queue, folder = get_queue(), pathlib.Path(os.environ["FOLDER"])

    def log(*values):
        with (folder / "log").open("a") as file:
            print(*values, file=file)
"""


def run_jobs(tmp_path, source, names, *options):
    """Run the named tasks in order, and return the lines that they logged."""
    for name in names:
        enqueue(name)
    ended = run_burst(tmp_path, *options, env=install(tmp_path, tasks=HEAD + source))
    assert (ended.status, numbers(ended.out)) == (0, [len(names)] * 2), ended.err
    return (tmp_path / "log").read_text().splitlines()


BLOCKING = """
    @queue.task(soft_time_limit=0.2)
    def sleep(self):
        try:
            time.sleep(600)
        except SoftTimeLimitExceeded:
            time.sleep(0.2)
            log("sleep")

    @queue.task(soft_time_limit=0.2)
    def receive(self):
        ours, theirs = socket.socketpair()
        with ours, theirs:
            try:
                ours.recv(1)
            except SoftTimeLimitExceeded:
                log("receive")

    @queue.task(soft_time_limit=1)
    def program(self):
        try:
            with tempfile.TemporaryDirectory(prefix="work", dir=folder):
                subprocess.run(["sh", "-c", "echo $$ > pid; exec sleep 600"], cwd=folder)
        except SoftTimeLimitExceeded:
            log("program")
"""


@pytest.mark.parametrize("options", [(), ("--processes=2", "--start-method=fork")])
def test_a_soft_limit_ends_a_blocking_call(tmp_path, options):
    names = ["program", "receive", "sleep"]
    assert sorted(run_jobs(tmp_path, BLOCKING, names, *options)) == names
    assert not list(tmp_path.glob("work*"))
    assert not is_running(int((tmp_path / "pid").read_text()))


def test_an_interrupted_call_leaves_nothing_for_later_jobs(tmp_path):
    source = """
    import functools

    @functools.cache
    def helper():
        script = "sh -c 'sleep 600 & echo $! >> pids'; while read line; do $line; done"
        options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
        return subprocess.Popen(["sh", "-c", script], cwd=folder, **options)

    def ask(command):
        print(command, file=helper().stdin)
        return helper().stdout.readline().strip()

    @queue.task(soft_time_limit=1)
    def hang(self):
        try:
            ask("sleep 600")
        except SoftTimeLimitExceeded:
            log("limit")

    @queue.task
    def echo(self):
        log(ask("echo own"))
    """
    assert run_jobs(tmp_path, source, ["hang", "echo"]) == ["limit", "own"]
    orphan, later = map(int, (tmp_path / "pids").read_text().split())
    os.kill(later, signal.SIGKILL)
    until(lambda: not is_running(orphan), "the orphaned program to end", 30)


def test_an_interrupted_call_only_spares_the_programs_that_earlier_jobs_detached(tmp_path):
    source = """
    import atexit

    def start(**options):
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        program = subprocess.Popen(["sleep", "600"], **quiet, **options)
        log(program.pid)
        return program

    @queue.task
    def earlier(self):
        helper = start()
        atexit.register(lambda: log(helper.poll()))  # Its owner can still close it.
        start(start_new_session=True)

    @queue.task(soft_time_limit=0.5)
    def hang(self):
        try:
            start(start_new_session=True).wait()
        except SoftTimeLimitExceeded:
            pass
    """
    *pids, helpers_status = run_jobs(tmp_path, source, ["earlier", "hang"])
    helper, detached, own = map(int, pids)
    until(lambda: not (is_running(helper) or is_running(own)), "the programs to end", 30)
    assert is_running(detached)
    os.kill(detached, signal.SIGKILL)
    assert helpers_status == "None"


def test_max_jobs_also_counts_the_jobs_of_a_replaced_process(tmp_path):
    enqueue("sleep", 3)
    env = install(tmp_path, tasks=HEAD + BLOCKING)
    with start_worker(tmp_path, "--max-jobs=2", env=env) as worker:
        ended = worker.end()
    assert (ended.status, numbers(ended.out), Job.objects.count()) == (0, [2, 2], 1), ended.err


def test_a_process_is_kept_if_its_job_was_not_blocked(tmp_path):
    source = """
    @queue.task(soft_time_limit=0.1)
    def poll(self):
        try:
            while True:
                time.sleep(0.01)
        except SoftTimeLimitExceeded:
            time.sleep(1)  # The worker's signal arrives now.
            log(os.getpid())
    """
    assert len(set(run_jobs(tmp_path, source, ["poll"] * 2))) == 1


def test_jobs_keep_the_context_that_a_library_gives_new_threads(tmp_path):
    source = """
    import contextvars
    variable, run = contextvars.ContextVar("tags"), threading.Thread._bootstrap_inner

    def run_with_tags(thread):  # As Sentry does.
        work = thread.run
        thread.run = lambda: (variable.set("region"), work())
        run(thread)

    threading.Thread._bootstrap_inner = run_with_tags

    @queue.task
    def report(self):
        log(variable.get())
    """
    assert run_jobs(tmp_path, source, ["report"]) == ["region"]


def test_the_projects_signal_handlers_do_not_run_inside_a_job(tmp_path):
    source = """
    lock, handled = threading.Lock(), threading.Event()

    def reload(*_):
        signal.signal(signal.SIGHUP, signal.SIG_IGN)  # This needs the main thread.
        with lock:  # A database connection has one too.
            handled.set()

    signal.signal(signal.SIGHUP, reload)

    @queue.task
    def hold(self):
        with lock:
            os.kill(os.getpid(), signal.SIGHUP)
        log(handled.wait(60))
    """
    assert run_jobs(tmp_path, source, ["hold"]) == ["True"]


def test_jobs_keep_the_stack_size_that_the_project_sets(tmp_path):
    source = """
    threading.stack_size(2**25)

    @queue.task
    def report(self):
        log(threading.current_thread() is threading.main_thread(), threading.stack_size())
    """
    assert run_jobs(tmp_path, source, ["report"]) == [f"False {2**25}"]


def test_jobs_can_use_signals_without_affecting_later_ones(tmp_path):
    source = """
    def ring(*_):
        raise TimeoutError

    @queue.task
    def alarm(self):
        signal.signal(signal.SIGALRM, ring)
        signal.alarm(1)
        try:
            time.sleep(600)
        except TimeoutError:
            log("rang")
        signal.alarm(600)

    @queue.task
    def ignore_signals(self):
        log(signal.alarm(0), signal.getsignal(signal.SIGALRM) is ring)
        for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP, signal.SIGCHLD}:
            signal.signal(number, signal.SIG_IGN)

    @queue.task
    def stop_worker(self):
        signal.raise_signal(signal.SIGTERM)
    """
    for name in ("alarm", "ignore_signals", "sleep", "stop_worker"):
        enqueue(name)
    with start_worker(tmp_path, env=install(tmp_path, tasks=HEAD + BLOCKING + source)) as worker:
        ended = worker.end()
    assert (tmp_path / "log").read_text().splitlines() == ["rang", "0 True", "sleep"], ended.err


def test_a_job_does_not_see_the_shutdowns_signal(tmp_path):
    source = """
    @queue.task
    def wait(self):
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        log("started")
        while not (folder / "go").exists():
            time.sleep(0.01)
    """
    enqueue("wait", 2)
    with start_worker(tmp_path, env=install(tmp_path, tasks=HEAD + source)) as worker:
        worker.wait_for_file(tmp_path / "log")
        worker.signal(signal.SIGTERM)
        worker.wait_for("is stopping")
        (tmp_path / "go").touch()
        ended = worker.end()
    assert (ended.status, numbers(ended.out)) == (0, [1, 1]), ended.err


@pytest.mark.parametrize(
    "setting",
    ["decimal.getcontext().prec = 3", "decimal.getcontext(); decimal.DefaultContext.prec = 3"],
)
def test_each_job_starts_with_the_projects_decimal_context(tmp_path, setting):
    source = f"""
    {setting}

    @queue.task
    def divide(self):
        log(decimal.Decimal(1) / 3)
        decimal.getcontext().prec = 1
    """
    assert run_jobs(tmp_path, source, ["divide"] * 2) == ["0.333"] * 2


def test_a_jobs_thread_does_not_keep_the_worker_from_exiting(tmp_path):
    source = """
    import atexit
    atexit.register(log, "exit")

    @queue.task
    def leave_thread(self):
        threading.Thread(target=time.sleep, args=[600]).start()
    """
    assert run_jobs(tmp_path, source, ["leave_thread"]) == ["exit"]


@pytest.mark.parametrize("processes", [1, 2])
def test_the_heartbeat_continues_while_a_job_holds_the_gil(tmp_path, processes):
    source = """
    from tests.races.gil import hold_the_gil

    @queue.task
    def render(self):
        log(os.getpid())
        hold_the_gil()
    """
    enqueue("render")
    options = (f"--processes={processes}", "--worker-id=w", f"--heartbeat-file={tmp_path}/beat")
    with start_worker(tmp_path, *options, env=install(tmp_path, tasks=HEAD + source)) as worker:
        worker.wait_for_file(tmp_path / "log")
        worker_id = Job.objects.get().claimed_by
        path = tmp_path / f"beat{worker_id.removeprefix('w')}"
        for _ in range(2):  # The process itself may have made the first update.
            path.write_text(f"0 {worker_id}\n")
            os.utime(path, (0, 0))
            until(lambda: not path.read_text().startswith("0 "), "an update")
        assert path.read_text().split()[1] == worker_id
