"""A private PgBouncer."""

import os
import signal
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests import services
from tests.chaos.databases import find_program
from tests.ports import claim_port, give_back
from tests.races.waiting import until

CONFIG = """
[databases]
* = host={HOST} port={PORT} user={USER} {password}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
pool_mode = {mode}
max_client_conn = 500
default_pool_size = 40
"""


@dataclass
class Pooler:
    port: int
    process: subprocess.Popen
    log: Path

    @contextmanager
    def paused(self):
        """Hold new queries back, as for a switchover."""
        pauses = self.log.read_text().count("got SIGUSR1")
        self.process.send_signal(signal.SIGUSR1)
        until(lambda: self.log.read_text().count("got SIGUSR1") > pauses, self.log.read_text)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGUSR2)


@contextmanager
def pgbouncer(server, folder, mode="transaction"):
    """Run a pooler in front of the server that an entry of DATABASES names."""
    services.need_program(program := find_program("pgbouncer") or "pgbouncer")
    port, password = claim_port(), server["PASSWORD"] and f"password={server['PASSWORD']}"
    config, log = folder / "pgbouncer.ini", folder / "pgbouncer.log"
    config.write_text(CONFIG.format(**server, port=port, password=password, mode=mode))
    command = [program, *(["--user=nobody"] if os.geteuid() == 0 else []), config]
    with log.open("w") as file, subprocess.Popen(command, stderr=file) as process:
        try:
            until(lambda: "process up" in log.read_text(), log.read_text)
            yield Pooler(port, process, log)
        finally:
            process.kill()
            give_back(port)
