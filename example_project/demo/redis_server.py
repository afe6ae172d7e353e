"""Start a Redis server for the example, or claim a database on an existing one."""

from __future__ import annotations

import contextlib
import fcntl
import random
import re
import shutil
import socket
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from example_project.demo.processes import DemoFailed, Processes
from example_project.environment import REDIS_VARIABLE

PORTS = range(6380, 6480)
"""Not ephemeral ports, which an outgoing connection could take before Redis listens."""

OWNER = "vtrr-example:data"
"""The key that holds the path of the data folder that uses a database."""


def start(processes: Processes, folder: Path) -> str:
    """Start a server that keeps its data in ``folder``, and return its URL once it responds."""
    program = shutil.which("redis-server") or shutil.which("valkey-server")
    if program is None:
        raise DemoFailed(
            "redis-server is not installed. Install it (apt-get install redis-server, or brew "
            f"install redis). For make serve, you can also set {REDIS_VARIABLE} to a URL."
        )
    folder.mkdir(mode=0o700, exist_ok=True)
    port = _free_port()
    print(f"Starting {program} on port {port} ...", flush=True)
    with (folder / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:  # Two servers would corrupt each other's files.
            raise DemoFailed(
                f"Redis is already running in {folder}. Stop the other copy of the example, "
                f"or the process whose id is in {folder}/pid."
            ) from error
        pid = processes.start(
            "redis server",
            *(program, "--bind", "127.0.0.1", "--port", str(port), "--dir", str(folder)),
            *("--save", "", "--appendonly", "yes"),
            *("--logfile", str(folder / "log"), "--pidfile", str(folder / "pid")),
            pass_fds=[lock.fileno()],  # The server holds the lock until it exits.
        )
    url = f"redis://127.0.0.1:{port}/0"
    with _client(url) as client:
        processes.wait_for("Redis", lambda: 0 if _responds(client, pid) else 1)
    return url


def _responds(client: redis.Redis, pid: int) -> bool:
    try:
        return bool(client.ping() and client.info("server")["process_id"] == pid)
    except redis.RedisError:  # It is still starting.
        return False


def claim(url: str, data_dir: Path) -> None:
    """Reserve a database for this data folder. Refuse one that holds other data."""
    # The messages leave out the URL, because it may contain a password.
    form = r"redis://([^/?#\[\]]*@)?([\w.-]+|\[[\w:]+\])(:\d{1,5})?(/\d*)?"
    if not (url.isascii() and re.fullmatch(form, url)):
        raise DemoFailed(
            f"{REDIS_VARIABLE} must look like redis://[:password@]host:port/number. "
            "Percent-encode special characters in the password."
        )
    try:
        with _client(url) as client:
            if not client.dbsize():
                client.set(OWNER, str(data_dir), nx=True)
            owner = client.get(OWNER)
    except (redis.RedisError, ValueError) as error:
        raise DemoFailed(f"Could not use the server in {REDIS_VARIABLE}: {error}") from error
    if owner != str(data_dir):
        raise DemoFailed(f"The database in {REDIS_VARIABLE} is not empty. Choose another number.")


def _free_port() -> int:
    for port in random.sample(PORTS, len(PORTS)):  # Two demos may start at the same time.
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise DemoFailed(f"Could not start Redis: ports {PORTS[0]} to {PORTS[-1]} are all in use.")


def _client(url: str) -> redis.Redis:
    return redis.Redis.from_url(
        url, decode_responses=True, socket_timeout=3, retry=Retry(NoBackoff(), 0)
    )
