"""Run a command, such as pytest, with a private server in place of one of the tests' servers.

Usage: python -m tests.with_server {mysql,postgresql,valkey} COMMAND...

The server's programs must come first in PATH.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import closing, contextmanager
from pathlib import Path

from tests.chaos.databases import MySQL, PostgreSQL
from tests.own_redis import PROGRAM, OwnRedis


@contextmanager
def mysql():
    # The tests' data need not survive a crash, and waiting for the disk is slow.
    # The tests of oversized values expect MariaDB's packet limit.
    with MySQL(innodb_flush_log_at_trx_commit=0, sync_binlog=0, max_allowed_packet="16M") as server:
        os.environ["VTRR_TEST_MARIADB"] = f"127.0.0.1:{server.port}"
        yield "mysqld"


@contextmanager
def postgresql():
    with PostgreSQL(fsync="off") as server:
        os.environ["VTRR_TEST_POSTGRES"] = f"127.0.0.1:{server.port}/postgres"
        yield "postgres"


@contextmanager
def valkey():
    with tempfile.TemporaryDirectory() as folder:
        # Tests that start their own Redis get Valkey too.
        Path(folder, PROGRAM).symlink_to(shutil.which("valkey-server"))
        os.environ["PATH"] = folder + os.pathsep + os.environ["PATH"]
        with closing(OwnRedis()) as server:
            os.environ["VTRR_TEST_REDIS"] = server.url(9)
            yield PROGRAM


def main(name, *command):
    servers = {"mysql": mysql, "postgresql": postgresql, "valkey": valkey}
    with servers[name]() as program:
        subprocess.run([program, "--version"], check=True)
        return subprocess.run(command, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
