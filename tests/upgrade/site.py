"""One project's processes, each of which runs either the "old" or the "new" release."""

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import ExitStack

from tests.launcher import ROOT
from tests.races.journal import Journal
from tests.races.waiting import until
from vtrr_django.worker.process import kill_descendants

PROJECT = "tests.upgrade.project"
WAIT_SECONDS = 60
ERROR = re.compile("Traceback| CRITICAL | ERROR (?!.*This failure is expected)")


class Site(ExitStack):
    """Leaving its ``with`` block kills the processes. Their output is in the folder's logs."""

    def __init__(self, folder, old_package, database, queue):
        super().__init__()
        self.folder = folder
        self.old_package = old_package
        self.journal = Journal(folder / "journal")
        self.callback(self.journal.close)
        self._settings = {"folder": str(folder), "database": database, "queue": queue}
        self._running = {}

    def manage(self, release, *arguments):
        """Start a management command."""
        paths = [self.old_package, ROOT] if release == "old" else [ROOT]
        env = os.environ | {
            "PYTHONPATH": os.pathsep.join(map(str, paths)),
            "DJANGO_SETTINGS_MODULE": f"{PROJECT}.settings",
            "VTRR_TEST_SITE": json.dumps(self._settings),
        }
        log = self.folder / f"{release}-{arguments[0]}.log"
        with log.open("ab") as output:
            process = subprocess.Popen(
                [sys.executable, "-m", "django", *arguments],
                cwd=self.folder,
                env=env,
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self.enter_context(process)
        self.callback(self.kill, process)
        self._running[process] = log
        return process

    def start_worker(self, release, queue="default"):
        return self.manage(release, "vtrr_worker", f"--queue={queue}", "--concurrency=4")

    def start_producer(self, release):
        code = f"from {PROJECT}.producer import serve; serve()"
        return self.manage(release, "shell", "-v0", "-c", code)

    def call(self, producer, function, argument):
        """Have a producer call one of its functions, and wait for that."""
        producer.stdin.write(f"{json.dumps([function, argument])}\n".encode())
        self.wait(lambda: (function, argument) in self.journal.said("served"), f"{function}()")

    def wait(self, condition, what):
        """Poll until a condition holds. Fail at once if a process does."""

        def poll():
            result = condition()
            for process, log in self._running.items():
                assert not process.poll(), f"A process failed:\n{log.read_text()[-2000:]}"
            return result

        until(poll, what, WAIT_SECONDS)

    def join(self, process):
        self.wait(lambda: process.poll() is not None, f"{process.args[3]} to exit")

    def kill(self, process):
        """SIGKILL a command and its child processes."""
        self._running.pop(process, None)
        if process.poll() is None:
            process.send_signal(signal.SIGSTOP)  # It must not replace its children.
            kill_descendants(process.pid)
            process.kill()
            process.wait()

    def logs_with_errors(self):
        return [log.name for log in self.folder.glob("*.log") if ERROR.search(log.read_text())]
