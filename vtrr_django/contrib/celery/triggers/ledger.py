"""The *ledger*: a file where each process of a prefork pool records the leases of its drain.

If a process dies or holds the GIL, the others can therefore end the leases of its prefetch. The
worker's main process reads which job a drain has reached.
"""

from __future__ import annotations

import marshal
import os
import struct
import time
import zlib
from typing import Final, NamedTuple

from billiard.process import current_process

from vtrr_django.contrib.celery import pool
from vtrr_django.contrib.celery.prefork_gate import FILE_SIZE

MAX_LEASES: Final = 32
"""How many leases fit in an entry."""

FROZEN_SECONDS: Final = 0.1
"""How long a process gets to break up its own prefetch."""

STOP_SECONDS: Final = 0.2
"""How long a shutdown waits for that."""

KEPT_SECONDS: Final = 600.0
"""How long a dead process's entry is kept, if none of the others can end its leases."""

# An entry has one page of the file, so a kill cannot interrupt its write. A read can overlap one.
_PAGE: Final = 4096
_START: Final = (FILE_SIZE // _PAGE + 1) * _PAGE
_HEADER: Final = struct.Struct("II")


class Entry(NamedTuple):
    """The state of one process's drain.

    Attributes:
        prefix: The start of the drain's lease tokens.
        request_id: The id of the Celery request that runs the current job.
        running: That job's token, or "".
        waiting: The tokens of the jobs that have not started.
        completed: The run times of the jobs whose outcomes are not saved yet, by token.
        deadline: After this ``time.monotonic()``, none of the waiting jobs will start.
        is_leasing: The store may have granted further leases.
    """

    pid: int
    queue: str
    prefix: str
    request_id: str
    running: str
    waiting: list[str]
    completed: dict[str, float]
    deadline: float
    is_leasing: bool

    @property
    def is_busy(self) -> bool:
        """Whether its process is alive, and has more to do than to run one job."""
        has_work = self.is_leasing or self.waiting or self.completed or not self.running
        return bool(has_work) and _is_alive(self.pid)

    @property
    def is_abandoned(self) -> bool:
        """Whether it has leases that its process should have ended, apart from the running one."""
        if self.pid == os.getpid():
            return False
        if self.is_leasing:
            return not _is_alive(self.pid)
        is_late = time.monotonic() > self.deadline + FROZEN_SECONDS
        return bool(self.waiting or self.completed) and (is_late or not _is_alive(self.pid))


def is_available() -> bool:
    """Return whether this process has a ledger, and may replace its predecessor's entry."""
    if pool.shared_file is None or not pool.is_prefork():
        return False
    entry = _own_entry()
    return not (entry and entry.is_abandoned and time.monotonic() < entry.deadline + KEPT_SECONDS)


def write(entry: Entry | None) -> None:
    """Replace or delete this process's entry."""
    data = b"" if entry is None else marshal.dumps(tuple(entry))
    os.pwrite(_file(), _HEADER.pack(len(data), zlib.crc32(data)) + data, _own_offset())


def discard(entry: Entry) -> None:
    """Delete an entry if it is that of this process's predecessor."""
    if _own_entry() == entry:
        write(None)


def entries() -> list[Entry]:
    """Return the entries of all the pool's processes."""
    if pool.shared_file is None:
        return []
    size = max(0, os.fstat(pool.shared_file).st_size - _START)
    pages = os.pread(pool.shared_file, size, _START)
    parsed = (_parse(pages, offset) for offset in range(0, len(pages), _PAGE))
    return [entry for entry in parsed if entry is not None]


def find(prefix: str) -> Entry | None:
    """Return the entry of the trigger with this token prefix, if it went on to another job."""
    return next((entry for entry in entries() if entry.prefix == prefix), None)


def _wait_for_drains(**kwargs: object) -> None:
    """Let drains end their prefetches, before a cold shutdown interrupts them at any line."""
    deadline = time.monotonic() + STOP_SECONDS
    while time.monotonic() < deadline and any(entry.is_busy for entry in entries()):
        time.sleep(0.005)


pool.shutdown_announced.connect(_wait_for_drains, weak=False)


def _own_entry() -> Entry | None:
    page = os.pread(_file(), _PAGE, _own_offset())
    return _parse(page, 0) if page else None


def _parse(pages: bytes, offset: int) -> Entry | None:
    size, checksum = _HEADER.unpack_from(pages, offset)
    start = offset + _HEADER.size
    data = pages[start : start + size]
    if not data or zlib.crc32(data) != checksum:
        return None
    return Entry(*marshal.loads(data))  # noqa: S302 - our own data


def _file() -> int:
    assert pool.shared_file is not None  # noqa: S101 - see is_available()
    return pool.shared_file


def _own_offset() -> int:
    index: int = current_process().index
    return _START + index * _PAGE


def _is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except (ProcessLookupError, PermissionError):
        return False
    return True
