"""An app that lets a test observe a ``vtrr_serve`` process and change its built-in limits."""

import atexit
import itertools
import json
import os
from importlib import import_module
from pathlib import Path

from django.apps import AppConfig
from django.db.backends.signals import connection_created

from tests.races.waiting import until

# Limits that have no setting. Modules that import a limit are listed after the one that defines it.
LIMITS = {
    "max_wait": "vtrr_django.domain.http.protocol.MAX_WAIT",
    "lock_timeout": "vtrr_django.api.endpoint.LOCK_TIMEOUT",
    "read_timeout": "vtrr_django.api.request_buffer.READ_TIMEOUT",
    "idle_timeout": "vtrr_django.api.gunicorn_worker.IDLE_TIMEOUT",
    "write_timeout": "vtrr_django.api.gunicorn_worker.WRITE_TIMEOUT",
    "max_buffered": "vtrr_django.api.gunicorn_worker.MAX_BUFFERED_BYTES",
    "shutdown_timeout": "vtrr_django.api.server.GRACEFUL_TIMEOUT",
    "bind_timeout": "vtrr_django.api.server.BIND_TIMEOUT",
}

# A claim with this worker id raises an unexpected exception in the server.
CRASHING_WORKER = "crash"


class Instrumentation(AppConfig):
    name = "tests.api.instrumentation"
    path = str(Path(__file__).parent)

    def ready(self):
        options = json.loads(os.environ["VTRR_TEST_INSTRUMENTATION"])
        self.folder = Path(options.pop("folder"))
        for name, target in LIMITS.items():
            if name in options:
                module, _, attribute = target.rpartition(".")
                assert hasattr(import_module(module), attribute), target
                setattr(import_module(module), attribute, options.pop(name))
        if options.pop("hold_second_fork", False):
            self.hold_second_fork()
        assert not options, options
        connection_created.connect(self.record_connection)
        self.record_leases()

    def record(self, name, line):
        with (self.folder / name).open("a") as file:
            file.write(f"{line}\n")

    def record_connection(self, connection, **kwargs):
        self.record(f"connections-{os.getpid()}", connection.alias)

    def record_leases(self):
        from vtrr_django.queues.leasing.source import LocalSource

        original = LocalSource.lease

        def lease(source, request):
            if request.worker_id == CRASHING_WORKER:
                raise ZeroDivisionError("a bug")
            reply = original(source, request)
            self.record("leases", request.worker_id)
            return reply

        LocalSource.lease = lease

    def hold_second_fork(self):
        """Pause the second worker right after the fork, until the file "resume" exists."""
        numbers = itertools.count()

        def wait():
            if next(numbers) == 1:
                until((self.folder / "resume").exists, "the test to resume the worker")
                atexit.register((self.folder / "exited").touch)

        os.register_at_fork(after_in_child=wait, after_in_parent=lambda: next(numbers))
