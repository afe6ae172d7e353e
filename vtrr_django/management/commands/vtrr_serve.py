"""The ``vtrr_serve`` command."""

from __future__ import annotations

import ipaddress
import sys
from importlib.util import find_spec
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import CommandError, CommandParser

from vtrr_django.api import auth, require_pydantic
from vtrr_django.conf import get_settings
from vtrr_django.management.commands._base import QueueCommand, require_tables
from vtrr_django.management.commands._logging import crashes_to_stderr, log_to_stderr
from vtrr_django.queues.registry import all_queues


class Command(QueueCommand):
    """Serve the HTTP API."""

    help = (
        "Serves the HTTP API and the dashboard with gunicorn. The API is described at "
        "/openapi.json. On SIGTERM or Ctrl-C, requests in progress have 30 seconds to finish. "
        "Unless DEBUG is on, it requires VTRR['SECRET'] or VTRR['ALLOW_LOOPBACK']. Use a reverse "
        "proxy for TLS. Use --verbosity 2 to log requests."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "--host",
            default="127.0.0.1",
            help=(
                "The address to listen on. A non-loopback address requires VTRR['SECRET']. "
                "Default: 127.0.0.1."
            ),
        )
        parser.add_argument(
            "--port",
            type=int,
            default=8000,
            help="The port to listen on. Use 0 to pick a free port and print it. Default: 8000.",
        )
        parser.add_argument(
            "--workers",
            type=int,
            default=1,
            metavar="N",
            help="The number of server processes, from 1 to 256. They do not run jobs. Default: 1.",
        )
        parser.add_argument(
            "--threads",
            type=int,
            default=16,
            metavar="N",
            help=(
                "The number of threads per process, from 1 to 256. Each keeps its own database "
                "connections. Half of them, up to 8, can serve long polls unless "
                "VTRR['LONG_POLLS'] is set. Default: 16."
            ),
        )

    def handle(self, *args: Any, **options: Any) -> None:
        for name, low, high in (("port", 0, 65535), ("workers", 1, 256), ("threads", 1, 256)):
            if not low <= options[name] <= high:
                raise CommandError(
                    f"--{name} must be an integer from {low} to {high}, not {options[name]}."
                )
        require_server_extra()
        if get_settings().secret is None:
            _check_access_without_secret(options["host"])
        from vtrr_django.api.server import ApiServer  # noqa: PLC0415 - optional

        require_tables(all_queues())
        if get_settings().secret is None:
            auth.loopback_allowed.set()
        server = ApiServer(
            host=options["host"],
            port=options["port"],
            workers=options["workers"],
            threads=options["threads"],
            verbose=options["verbosity"] >= 2,
            on_ready=self._announce,
        )
        with log_to_stderr(options["verbosity"]), crashes_to_stderr():
            try:
                server.run()
            except (OSError, UnicodeError) as error:
                reason = getattr(error, "strerror", None) or error
                raise CommandError(
                    f"Cannot listen on {server.host!r} port {server.port}: {reason}. Choose "
                    "another address with --host and --port."
                ) from error

    def _announce(self, address: str) -> None:
        self.stdout.write(f"The server is listening on {address}")
        self.stdout.flush()


def _check_access_without_secret(host: str) -> None:
    if not is_loopback(host):
        raise CommandError(
            f"Listening on {host!r} requires VTRR['SECRET']. Set it to a long random string."
        )
    if not (settings.DEBUG or get_settings().allow_loopback):
        raise CommandError(
            "VTRR['SECRET'] is required when DEBUG is off, because a proxy on this machine could "
            'give anyone access to your jobs. Set it to the output of "openssl rand -hex 32". If '
            "no proxy or tunnel can reach this server, and every process on this machine may have "
            "full access, set VTRR['ALLOW_LOOPBACK'] = True instead."
        )


def require_server_extra() -> None:
    """Raise CommandError if gunicorn or pydantic is not installed, or cannot run."""
    if sys.platform == "win32":
        raise CommandError(
            "The server is not supported on Windows, because gunicorn isn't. For development, "
            "include vtrr_django.api.urls in your URLconf and use runserver."
        )
    if find_spec("gunicorn") is None:
        raise CommandError(
            'The server requires gunicorn. Install it with "pip install gunicorn" (the '
            "vtrr-django[server] extra)."
        )
    try:
        require_pydantic()
    except ImproperlyConfigured as error:
        raise CommandError(str(error)) from error


def is_loopback(host: str) -> bool:
    """Return whether only this machine can connect to an address."""
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
