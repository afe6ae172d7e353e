"""Run ``vtrr_serve`` on a data directory, in this process or in a child process."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Final

from django.core.management import CommandError, call_command
from django.db import DEFAULT_DB_ALIAS

from vtrr_django import conf
from vtrr_django.conf import parsers
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.values import describe
from vtrr_django.exceptions import ConfigurationError, VTRRError
from vtrr_django.liteworks import files
from vtrr_django.liteworks.queues import QueueDirectory

NONCE_FILE: Final = ".nonces.sqlite3"

OPEN_FILES: Final = 8192
"""Enough descriptors for the clients, and for two per thread and queue."""


def check_retention(value: object) -> int | None:
    """Return the number of completed jobs to keep, or None to keep all."""
    return parsers.integer(0, optional=True)(value, "completed_retention")


def use_directory(
    data_dir: Path, completed_retention: int | None, secret: str | None = None
) -> QueueDirectory:
    """Set up Django so that the files in a directory are this process's configured queues."""
    queues = QueueDirectory(data_dir, QueueConfig(completed_retention=completed_retention))
    parsed = conf.parse({"SECRET": secret, "ALLOW_LOOPBACK": True})  # A secret overrides it.
    files.setup_django(
        DATABASES={DEFAULT_DB_ALIAS: files.database_settings(data_dir / NONCE_FILE)},
        VTRR=replace(parsed, queues=queues, standalone=True),
    )
    return queues


@dataclass
class Server:
    """The standalone server. See :func:`vtrr_django.liteworks.serve` for the arguments."""

    data_dir: str | os.PathLike[str]
    host: str
    port: int
    secret: str | None = field(repr=False)
    completed_retention: int | None

    def __post_init__(self) -> None:
        self.data_dir = str(files.check_data_dir(self.data_dir))
        if not isinstance(self.host, str):
            raise ConfigurationError(f"host: Must be a string, not {describe(self.host)}.")
        self.port = parsers.integer(0, 65535)(self.port, "port") or 0
        self.completed_retention = check_retention(self.completed_retention)
        if self.secret is not None and not (isinstance(self.secret, str) and self.secret):
            raise ConfigurationError("secret: Must be a non-empty string. Set one, or omit it.")

    def run(self, verbosity: int = 1) -> None:
        """Take over this process and serve until SIGTERM or SIGINT."""
        data_dir = Path(self.data_dir)
        queues = use_directory(data_dir, self.completed_retention, self.secret)
        from vtrr_django.management.commands import vtrr_serve  # noqa: PLC0415 - needs models

        vtrr_serve.require_server_extra()
        _raise_open_file_limit()
        with files.locked(data_dir):
            files.migrate(DEFAULT_DB_ALIAS)
        for name, error in queues.scan()[1].items():
            sys.stderr.write(f"WARNING: Not serving {name}. {error}\n")
        host = self.host or "0.0.0.0"  # noqa: S104
        if self.secret is None:
            host = host if vtrr_serve.is_loopback(host) else "127.0.0.1"
            sys.stderr.write(
                "WARNING: No secret is set, so the server listens on loopback only and any process "
                "on this machine has full access. Set a secret to serve other machines or to use a "
                "proxy.\n"
            )
        command = vtrr_serve.Command()
        command.stdout.write(f"Queues are stored in {data_dir}")
        command.stdout.flush()
        call_command(command, host=host, port=self.port, verbosity=verbosity)

    def run_in_child(self) -> None:
        """Serve from a child process, and wait until it exits or this process is interrupted.

        gunicorn forks and needs the main thread, and the caller may have its own Django settings
        or open SQLite files. The child stops when its stdin closes, so it never outlives us.
        """
        command = [sys.executable, "-P", "-m", __name__]
        with subprocess.Popen(command, stdin=subprocess.PIPE, text=True) as child:  # noqa: S603
            print(json.dumps(asdict(self)), file=child.stdin, flush=True)
            with suppress(KeyboardInterrupt):
                child.wait()
        if child.returncode:
            raise VTRRError(f"The server exited with status {child.returncode}. See its log above.")


def _raise_open_file_limit() -> None:
    import resource  # noqa: PLC0415 - Windows doesn't have it

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < OPEN_FILES:
        limit = OPEN_FILES if hard == resource.RLIM_INFINITY else min(OPEN_FILES, hard)
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))


def _stop_when_stdin_closes() -> None:
    os.read(sys.stdin.fileno(), 1)
    os.kill(os.getpid(), signal.SIGTERM)


if __name__ == "__main__":
    server = Server(**json.loads(sys.stdin.readline()))
    threading.Thread(target=_stop_when_stdin_closes, daemon=True).start()
    try:
        server.run()
    except (CommandError, VTRRError) as error:
        sys.exit(str(error))
