"""Start Python processes in milliseconds, by forking a server that has imported the libraries.

    with launcher.start("manage.py", "vtrr_serve", env={"NAME": "value"}) as server:
        server.wait_for("Listening")
    status, out, err = launcher.run("-W", "error", "-c", "print(1)")

The server hasn't loaded any settings, so each process can have its own. When the test run ends,
however it ends, the server kills the processes that are still running.
"""

from __future__ import annotations

import atexit
import gc
import os
import pickle
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import types
import warnings
import weakref
from contextlib import suppress
from functools import cache, partial
from importlib import import_module, invalidate_caches
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import NamedTuple

from django.core.exceptions import ImproperlyConfigured

from tests.races.waiting import WAIT_TIMEOUT, until

ROOT = Path(__file__).resolve().parents[1]

# These must not read the settings. Don't add vtrr_django.worker, which records the directory, or
# Celery, whose presence enables the integration. Use preload="celery.bin.celery" for that.
LIBRARIES = (
    "django.contrib.admin",
    "django.core.management",
    "django.db.backends.postgresql.base",
    "django.db.backends.sqlite3.base",
    "django.db.migrations",
    "django.test",
    "httpx",
    "pymysql",
    "redis",
    "vtrr_django.conf",
    "vtrr_django.execution.run",
)


class Ended(NamedTuple):
    status: int
    out: str
    err: str


def start(*command, env=None, cwd=ROOT, stdin=None, fresh=False, preload=None) -> Process:
    """Start a process in its own session.

    Args:
        command: Python's arguments, which are an optional ``-W ACTION``, then a script,
            ``-m MODULE`` or ``-c CODE``, then the program's. Or a function and its arguments.
        env: Changes to this process's environment. None removes a variable.
        cwd: The working directory.
        stdin: A file or socket to read from. By default, there is no input.
        fresh: Start a new interpreter, for tests of imports, finalizers, ``PYTHON*`` variables or
            ``/proc``.
        preload: A module to import only once, in another server. It may set up Django, and sees
            the environment of the first call.
    """
    if callable(command[0]):
        program = partial(*command)
    else:
        program = partial(_exec if fresh else _interpret, [str(part) for part in command])
    merged = {**os.environ, **(env or {})}
    environment = {name: str(value) for name, value in merged.items() if value is not None}
    return Process(_server(preload, os.getpid()), program, environment, cwd, stdin)


def run(*command, **options) -> Ended:
    """Like :func:`start`, but wait for the process to end."""
    with start(*command, **options) as process:
        return process.end()


class Process:
    """A process whose output can be read at any time. Leaving its ``with`` block kills it."""

    def __init__(self, server, program, environment, cwd, stdin):
        self._exitcode = None
        self._out, self._err = _output_file(self), _output_file(self)
        self._channel, theirs = Pipe()
        with theirs, open(os.devnull) as nothing:
            files = [(stdin or nothing).fileno(), self._out, self._err, theirs.fileno()]
            socket.send_fds(server, [b"."], files)
        self._channel.send((environment, cwd, pickle.dumps(program)))
        self.pid = self._channel.recv()

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        if not os.path.exists("/proc/self"):
            # kill() cannot find a worker's children, which would take the next test's jobs.
            self.signal(signal.SIGTERM)
            self.signal(signal.SIGINT)
            self.join(10)
        self.kill()

    @property
    def out(self) -> str:
        return _read(self._out)

    @property
    def err(self) -> str:
        return _read(self._err)

    @property
    def exitcode(self) -> int | None:
        """The exit status, minus the signal's number if it was killed, or None while it runs."""
        self.join(0)
        return self._exitcode

    @property
    def running(self) -> bool:
        return self.exitcode is None

    def wait_for(self, text: str) -> None:
        """Wait until the process has written some text to either stream."""
        until(lambda: text in self.out + self.err or not self.running, lambda: self.err)
        assert text in self.out + self.err, self.err

    def wait_for_file(self, path: Path) -> str:
        """Wait until a file has content, and return it."""

        def content():
            return path.read_text() if path.exists() else ""

        until(lambda: content() or not self.running, str(path))
        assert content(), self.err
        return content()

    def signal(self, number: int) -> None:
        if self.running:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.signal(signal.SIGTERM)

    def join(self, seconds: float = WAIT_TIMEOUT) -> None:
        """Wait until the process has ended or the time is up."""
        if self._exitcode is None and self._channel.poll(seconds):
            self._exitcode = self._channel.recv()
            self._channel.close()

    def end(self, seconds: float = WAIT_TIMEOUT) -> Ended:
        """Wait until the process has ended, and fail if it doesn't."""
        self.join(seconds)
        assert not self.running, f"The process is still running.\n{self.out}{self.err}"
        return Ended(self.exitcode, self.out, self.err)

    def kill(self) -> None:
        """SIGKILL the process and everything that it started, and wait until it has ended."""
        from vtrr_django.worker.process import kill_descendants  # See LIBRARIES.

        if self.running:
            self.signal(signal.SIGSTOP)  # It must not replace its children.
            kill_descendants(self.pid)
            with suppress(ProcessLookupError):
                os.killpg(self.pid, signal.SIGKILL)
            self.join()


def _output_file(owner) -> int:
    with tempfile.TemporaryFile("ab+") as file:
        descriptor = os.dup(file.fileno())
    weakref.finalize(owner, os.close, descriptor)
    return descriptor


def _read(descriptor: int) -> str:
    return os.pread(descriptor, os.fstat(descriptor).st_size, 0).decode(errors="replace")


@cache
def _server(preload, owner_pid) -> socket.socket:
    """Start a server. A fork of this process, which has another pid, gets its own."""
    ours, theirs = socket.socketpair()
    atexit.register(ours.close)
    with theirs:
        if preload:
            ended = run(_serve, preload, stdin=theirs)
            assert ended.status == 0, ended.err
        else:
            command = [sys.executable, "-c", f"import {__name__}; {__name__}._serve()"]
            unset = ("DJANGO_SETTINGS_MODULE", "PYTHONPATH")
            env = {name: value for name, value in os.environ.items() if name not in unset}
            subprocess.run(
                command, cwd=ROOT, env=env, stdin=theirs, stdout=subprocess.DEVNULL, check=True
            )
    return ours


# -- In the server and its children ----------------------------------------------------


def _serve(preload=None):
    gc.disable()
    for name in LIBRARIES:
        with suppress(ImportError, ImproperlyConfigured):  # An optional package is missing.
            import_module(name)
    if preload:
        import_module(preload)
    gc.freeze()  # Otherwise each child's garbage collector would copy all the memory.
    gc.enable()
    # The caller waits for the original process, which exits once the server has its own session.
    if server := os.fork():
        until(lambda: os.getsid(server) == server, "the server's session")
        os._exit(0)
    os.setsid()
    signal.signal(signal.SIGHUP, signal.SIG_DFL)  # Under nohup, the children would ignore it.

    *streams, descriptor = _fork_on_request()
    os.setsid()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    with Connection(descriptor) as channel:
        environment, cwd, program = channel.recv()
        channel.send(os.getpid())
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(environment)
    sys.path[:1] = [str(ROOT), *filter(None, environment.get("PYTHONPATH", "").split(os.pathsep))]
    invalidate_caches()
    try:
        pickle.loads(program)()  # noqa: S301 - sent by the test
    except SystemExit as error:
        if error.code is None or isinstance(error.code, int):
            _exit_early(error.code or 0)
        raise
    _exit_early(0)


def _exit_early(status):
    """Exit as ``multiprocessing`` does, because freeing all modules is a third of a short process.

    With ``-W``, a test wants the warnings of finalizers, so that process ends in the usual way.
    """
    if sys.warnoptions:
        return
    threading._shutdown()
    atexit._run_exitfuncs()
    for stream in (sys.stdout, sys.stderr):
        stream.flush()
    os._exit(status)


def _fork_on_request() -> list[int]:
    """Fork for each request, and report exit statuses. Return the request's files in the child."""
    channels = {}

    def report_exits(*_):
        # This handler can interrupt itself, so a channel doesn't prove that a child is left.
        with suppress(ChildProcessError):
            while channels and (ended := os.waitpid(-1, os.WNOHANG))[0]:
                with channels.pop(ended[0]) as channel, suppress(OSError):
                    channel.send(os.waitstatus_to_exitcode(ended[1]))

    signal.signal(signal.SIGCHLD, report_exits)
    with socket.socket(fileno=os.dup(0)) as requests:
        while files := socket.recv_fds(requests, 1, 4)[1]:
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
            if not (pid := os.fork()):
                channels.clear()
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
                return files
            channels[pid] = Connection(files.pop())
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
            for file in files:
                os.close(file)
    for pid in list(channels):
        with suppress(ProcessLookupError):
            os.killpg(pid, signal.SIGKILL)
    os._exit(0)


def _exec(arguments):
    os.execv(sys.executable, [sys.executable, *arguments])  # noqa: S606


def _interpret(arguments):
    """Do what ``python`` does with these arguments."""
    sys.orig_argv = [sys.executable, *arguments]
    if arguments[0] == "-W":
        _, action, *arguments = arguments
        sys.warnoptions.append(action)
        warnings.simplefilter(action)
    if arguments[0] == "-c":
        sys.argv, sys.path[0] = ["-c", *arguments[2:]], ""
        main = sys.modules["__main__"] = types.ModuleType("__main__")
        exec(arguments[1], vars(main))  # noqa: S102
    elif arguments[0] == "-m":
        sys.argv, sys.path[0] = ["-m", *arguments[2:]], os.getcwd()
        runpy.run_module(arguments[1], run_name="__main__", alter_sys=True)
    else:
        sys.argv, sys.path[0] = arguments, str(Path(arguments[0]).resolve().parent)
        runpy.run_path(arguments[0], run_name="__main__")
