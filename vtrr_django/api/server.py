"""The gunicorn application that ``vtrr_serve`` runs."""

from __future__ import annotations

import errno
import os
import signal
import socket
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from django.conf import settings
from django.core.handlers.wsgi import WSGIHandler
from django.db import connections
from django.utils.module_loading import import_string
from gunicorn.app.base import BaseApplication
from gunicorn.arbiter import Arbiter

from vtrr_django.api import maintenance, polling
from vtrr_django.api.gunicorn_worker import STOP_SIGNALS, BufferingWorker
from vtrr_django.execution.connections.web import PersistentConnections

GRACEFUL_TIMEOUT: Final = 30

BIND_TIMEOUT: Final = 3.0
"""Seconds to wait for a port in use. The workers of a killed server take a second to release it."""

_MIDDLEWARE: Final = {
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
}


@dataclass(kw_only=True)
class ApiServer(BaseApplication):  # type: ignore[misc]
    """Serves only the API. ``on_ready`` gets the server's URL once it accepts requests."""

    host: str
    port: int
    workers: int
    threads: int
    verbose: bool
    on_ready: Callable[[str], None]

    def __post_init__(self) -> None:
        self._connections = PersistentConnections()
        super().__init__()

    def run(self) -> None:
        """Serve until SIGTERM or SIGINT. An unusable address raises OSError or UnicodeError."""
        _wait_for_port(self.host, self.port)
        connections.close_all()  # Forked workers must not share connections.
        _Arbiter(self).run()

    def load_config(self) -> None:
        config = {
            "bind": _netloc(self.host, self.port),
            "workers": self.workers,
            "threads": self.threads,
            "worker_class": BufferingWorker,
            "proc_name": "vtrr_serve",
            "timeout": 60,  # This applies to the main loop, so long polls don't count.
            "graceful_timeout": GRACEFUL_TIMEOUT,
            "keepalive": 30,  # Idle connections don't occupy a thread.
            "limit_request_line": 8190,
            "limit_request_fields": 64,
            "limit_request_field_size": 8190,
            "forwarder_headers": "SCRIPT_NAME",  # The default also lets proxies set PATH_INFO.
            "loglevel": "info" if self.verbose else "warning",
            "accesslog": "-" if self.verbose else None,
            "control_socket_disable": True,
            "post_worker_init": self._on_worker_init,
            "worker_exit": self._on_worker_exit,
        }
        for name, value in config.items():
            if name in self.cfg.settings:  # Older gunicorn versions lack some settings.
                self.cfg.set(name, value)

    def load(self) -> WSGIHandler:
        """Replace the project's URLs, and keep only the middleware that staff sessions need."""
        settings.ROOT_URLCONF = "vtrr_django.api.server_urls"
        settings.MIDDLEWARE = [path for path in settings.MIDDLEWARE if _is_auth_middleware(path)]
        return WSGIHandler()

    def _on_worker_init(self, worker: BufferingWorker) -> None:
        polling.polls.threads = self.threads
        self._connections.begin()
        if worker.age == 1:
            host, port = worker.sockets[0].getsockname()[:2]
            self.on_ready(f"http://{_netloc(host, port)}")

    def _on_worker_exit(self, arbiter: Any, worker: BufferingWorker) -> None:
        if worker.pid == os.getpid():  # The arbiter also calls this hook for dead workers.
            maintenance.close()
            if worker.tpool is not None:
                # Python waits for these threads anyway, but would leave their connections open.
                worker.tpool.shutdown(wait=True)
            self._connections.close()
            connections.close_all()


def _netloc(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _wait_for_port(host: str, port: int) -> None:
    """Check that the address can be bound. gunicorn would retry longer and report less."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    address = socket.getaddrinfo(host, port, family, socket.SOCK_STREAM)[0][4]
    deadline = time.monotonic() + BIND_TIMEOUT
    while True:
        try:
            with socket.socket(family, socket.SOCK_STREAM) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(address)
            return
        except OSError as error:
            if error.errno != errno.EADDRINUSE or time.monotonic() >= deadline:
                raise
            time.sleep(0.1)


def _is_auth_middleware(path: str) -> bool:
    try:
        middleware = import_string(path)
    except ImportError:
        return False
    # Compare names, because these classes can't be imported unless their apps are installed.
    bases = getattr(middleware, "__mro__", ())
    return any(f"{base.__module__}.{base.__qualname__}" in _MIDDLEWARE for base in bases)


class _Arbiter(Arbiter):  # type: ignore[misc]
    def spawn_worker(self) -> Any:
        """Block stop signals until the worker has its own handlers, or it would miss them."""
        signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
        try:
            return super().spawn_worker()
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)

    def handle_int(self) -> None:
        """Stop gracefully, as on SIGTERM. A second Ctrl-C stops immediately."""
        self.handle_term()
