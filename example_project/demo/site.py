"""Set up the site, and start its web server and either ``vtrr_worker`` or Redis and Celery."""

from __future__ import annotations

import io
import os
import socket
import sys
from importlib.util import find_spec
from pathlib import Path

import django
from django.core.management import call_command

from example_project import environment
from example_project.demo.accounts import create_accounts
from example_project.demo.processes import DemoFailed, Processes

PYTHON = (sys.executable, "-m")
CELERY = (*PYTHON, "celery", "--quiet", "--app=example_project")


def prepare(processes: Processes, data_dir: Path, redis_url: str | None = None) -> None:
    """Set up Django in this process, and create the tables and accounts in ``data_dir``.

    With ``VTRR_ENGINE=redis``, this starts a Redis server unless ``redis_url`` is given.
    """
    if environment.engine() not in ("orm", "redis"):
        raise DemoFailed(f"VTRR_ENGINE must be 'orm' or 'redis', not {environment.engine()!r}.")
    if environment.engine() == "redis":
        os.environ[environment.REDIS_VARIABLE] = _prepare_redis(processes, data_dir, redis_url)
    os.environ["DJANGO_SETTINGS_MODULE"] = "example_project.settings"
    os.environ["VTRR_EXAMPLE_DATA"] = str(data_dir)
    django.setup()
    call_command("check", stdout=io.StringIO())
    call_command("migrate", verbosity=0, interactive=False)
    create_accounts()


def _prepare_redis(processes: Processes, data_dir: Path, url: str | None) -> str:
    if missing := [name for name in ("redis", "django_redis", "celery") if find_spec(name) is None]:
        raise DemoFailed(
            f"VTRR_ENGINE=redis requires {' and '.join(missing)}. Start the example with make, "
            "or run: pip install -e '.[redis,celery]'"
        )
    from example_project.demo import redis_server  # noqa: PLC0415 - redis is optional

    data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    if url:
        redis_server.claim(url, data_dir)
    else:
        url = redis_server.start(processes, data_dir / "redis-server")
    # Save the URL for commands that are run by hand. It may contain a password.
    (data_dir / environment.REDIS_FILE).touch(mode=0o600)
    (data_dir / environment.REDIS_FILE).write_text(url, "utf-8")
    return url


def start(processes: Processes, data_dir: Path, workers: int, port: int = 0) -> str:
    """Start the workers and the web server, and return its URL. It prefers ``port``."""
    if environment.engine() == "redis":
        concurrency = f"--concurrency={workers}"
        options = ("--queues=vtrr_uploads", concurrency, "--without-gossip", "--without-mingle")
        processes.start("celery worker", *CELERY, "worker", *options)
        processes.start("celery beat", *CELERY, "beat", f"--schedule={data_dir / 'beat-schedule'}")
    else:
        worker = ("vtrr_worker", "--queue=uploads", f"--processes={workers}")
        processes.start("worker", *PYTHON, "django", *worker)
    try:
        listener = socket.create_server(("127.0.0.1", port))
    except OSError:
        listener = socket.create_server(("127.0.0.1", 0))
    with listener:  # Requests wait in this socket until the web server has loaded.
        command = (*PYTHON, "example_project.demo.webserver", str(listener.fileno()))
        processes.start("web server", *command, pass_fds=[listener.fileno()])
        return f"http://127.0.0.1:{listener.getsockname()[1]}/"
