"""Private database servers that a chaos run may kill. They keep their default durability."""

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests import services
from tests.ports import claim_port, give_back
from tests.races.suspend import suspend
from tests.races.waiting import WAIT_TIMEOUT, until
from tests.relay import Relay


def find_program(name: str) -> str | None:
    """Return a program's path, or None. Debian doesn't put servers on an ordinary user's PATH."""
    postgres = sorted(map(str, Path("/usr/lib/postgresql").glob("*/bin")), reverse=True)
    return shutil.which(name, path=os.pathsep.join([*os.get_exec_path(), "/usr/sbin", *postgres]))


class DatabaseServer:
    """A context manager that runs a server on a free port, with its data in a temporary folder."""

    service: services.Service
    ready_message: str

    def __init__(self, **settings):
        self._settings = [f"--{name}={value}" for name, value in settings.items()]

    def install_command(self):
        raise NotImplementedError

    def server_command(self):
        raise NotImplementedError

    def settings(self):
        """Return the entry for DATABASES."""
        return self.service.place | {"PORT": self.port, "OPTIONS": {}}

    def __enter__(self):
        with ExitStack() as stack:
            self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="vtrr-db-")))
            self.port = claim_port()
            stack.callback(give_back, self.port)
            self._log = self.folder / "log"
            self._account = {}
            if os.geteuid() == 0:  # The servers refuse to run as root.
                user = pwd.getpwnam("nobody")
                os.chown(self.folder, user.pw_uid, user.pw_gid)
                self._account = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
            self._spawn(*self.install_command())
            stack.callback(self._stop)
            assert self._process.wait(WAIT_TIMEOUT) == 0, self._log.read_text()
            self.start()
            self._cleanup = stack.pop_all()
        return self

    def __exit__(self, *exc_info):
        self._cleanup.close()

    def _spawn(self, program, *arguments):
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                [find_program(program), *arguments],
                cwd=self.folder,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                **self._account,
            )

    def start(self):
        """Start the server and wait for its crash recovery to finish."""
        self._spawn(*self.server_command())
        until(self._is_ready, lambda: f"{self.service.title} to start: {self._log.read_text()}")

    def _is_ready(self):
        assert self._process.poll() is None, self._log.read_text()
        return self.ready_message in self._log.read_text()

    def kill(self):
        """SIGKILL the server and its child processes."""
        suspend(self._process.pid)  # It must not fork while its children are listed.
        children = {pid for pid, parent in parent_pids().items() if parent == self._process.pid}
        for pid in children:
            os.kill(pid, signal.SIGKILL)
        self._process.kill()
        self._process.wait(WAIT_TIMEOUT)
        until(lambda: children.isdisjoint(parent_pids()), "the server's processes to exit")

    def _stop(self):
        # Unlike SIGKILL, this lets PostgreSQL free its shared memory.
        self._process.send_signal(signal.SIGQUIT)
        self._process.wait(WAIT_TIMEOUT)


class PostgreSQL(DatabaseServer):
    service = services.SERVICES["postgres"]
    ready_message = "ready to accept connections"

    def install_command(self):
        return ["initdb", "-Ddata", "-Upostgres", "-Atrust", "-EUTF8", "--no-locale", "--no-sync"]

    def server_command(self):
        address = ["-h127.0.0.1", f"-p{self.port}", f"-k{self.folder}"]
        return ["postgres", "-Ddata", *address, *self._settings]

    def settings(self):
        return super().settings() | {"NAME": "postgres"}


class Standby(PostgreSQL):
    """A copy of the PostgreSQL server at a local port, which streams its log."""

    ready_message = "started streaming WAL"

    def __init__(self, primary_port):
        super().__init__()
        self._primary_port = primary_port

    def install_command(self):
        primary = f"host=127.0.0.1 port={self._primary_port} user=postgres"
        return ["pg_basebackup", "-Ddata", "-R", "-cfast", "--no-sync", f"-d{primary}"]


@contextmanager
def with_synchronous_standby(**settings):
    """Yield a PostgreSQL server, and the relay through which its standby confirms commits."""
    with (
        PostgreSQL(synchronous_standby_names="*", **settings) as primary,
        Relay("127.0.0.1", primary.port) as relay,
        Standby(relay.port),
    ):
        yield primary, relay


class MariaDB(DatabaseServer):
    service = services.SERVICES["mariadb"]
    ready_message = "ready for connections"

    def _options(self):
        return ["--no-defaults", f"--datadir={self.folder}/data", f"--tmpdir={self.folder}"]

    def install_command(self):
        return ["mariadb-install-db", *self._options(), "--auth-root-authentication-method=normal"]

    def server_command(self):
        address = ["--bind-address=127.0.0.1", f"--port={self.port}", "--socket=socket"]
        return ["mariadbd", *self._options(), *address, *self._settings]

    def settings(self):
        services.install_mysql_driver()
        import MySQLdb

        # PyMySQL would load the CA certificates for every connection.
        options = {"ssl_disabled": True} if MySQLdb.__name__ == "pymysql" else {}
        return super().settings() | {"OPTIONS": options}


class MySQL(MariaDB):
    def install_command(self):
        return ["mysqld", *self._options(), "--initialize-insecure"]

    def server_command(self):
        script = self.folder / "init.sql"
        script.write_text("CREATE DATABASE IF NOT EXISTS test;\n")
        _, *options = super().server_command()
        return ["mysqld", *options, "--mysqlx=0", f"--init-file={script}"]


def parent_pids():
    """Map the id of each live process to the id of its parent."""
    services.need_proc()
    parents = {}
    for pid in (path.name for path in Path("/proc").iterdir() if path.name.isdigit()):
        with suppress(FileNotFoundError, ProcessLookupError):  # The process just exited.
            state, parent, *_ = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            if state != "Z":
                parents[int(pid)] = int(parent)
    return parents
