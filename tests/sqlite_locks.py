"""Detect code that drops this process's locks on a SQLite file."""

from __future__ import annotations

import contextlib
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

_WRITE = """
import sqlite3, sys
connection = sqlite3.connect(sys.argv[1], isolation_level=None)
connection.execute("INSERT INTO commits VALUES (?)", sys.argv[2:])
print(*(name for (name,) in connection.execute("SELECT name FROM commits")))
connection.close()
"""


def _write_from_another_process(path: Path, name: str) -> list[str]:
    command = [sys.executable, "-I", "-S", "-c", _WRITE, str(path), name]
    return subprocess.check_output(command, text=True, timeout=30).split()


@contextlib.contextmanager
def assert_no_commit_is_lost(path: Path) -> Iterator[None]:
    """Keep a connection in WAL mode open during the block, then write from two processes."""
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("PRAGMA journal_mode=WAL")
        connection.execute("CREATE TABLE commits (name)")
        yield
        # If this process has lost its locks, the other one deletes the log when it disconnects.
        _write_from_another_process(path, "first")
        connection.execute("INSERT INTO commits VALUES ('ours')")
        assert _write_from_another_process(path, "last") == ["first", "ours", "last"]
