"""Apply the rules of ``worker/isolation.py`` to the triggers in a prefork pool.

The pool's processes lock bytes of a shared file, so a process that dies frees its locks.
"""

from __future__ import annotations

import os
import struct
import time
import zlib
from collections.abc import Callable
from typing import Final

from vtrr_django.contrib.celery.gate import POLL_SECONDS, Slot
from vtrr_django.contrib.celery.pool import is_shutting_down
from vtrr_django.execution import suspects
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.outcomes import postpone
from vtrr_django.execution.shutdown_marks import uncounted_wait

if os.name == "posix":  # Windows has no shared file, but must be able to import this.
    import fcntl

# The bytes to lock. Running triggers share the first, and an unexplained suspect has the other.
_RUNNING, _SUSPECT = 0, 1

# The offsets of the time until which the gate is closed, and of a hash table of started attempts.
_CLOSED_UNTIL, _ATTEMPTS = 8, 16
_TABLE_SIZE: Final = 1 << 14
_NUMBER: Final = struct.Struct("d")

FILE_SIZE: Final = _ATTEMPTS + _TABLE_SIZE * _NUMBER.size
"""How much of the pool's shared file the gate uses."""


class PreforkGate:
    """One trigger's access to the gate. It has the methods of ``Gate``."""

    def __init__(self, file: int) -> None:
        self._file = file
        self._has_suspect = False

    @property
    def is_closed(self) -> bool:
        if self._has_suspect:
            return True
        if self._read(_CLOSED_UNTIL) <= time.monotonic():
            return False
        if not self._lock(_SUSPECT, fcntl.LOCK_EX):
            return True
        self._write(_CLOSED_UNTIL, 0)  # The suspect has ended, or its process has died.
        self._lock(_SUSPECT, fcntl.LOCK_UN)
        return False

    def enter(self, slot: Slot) -> bool:
        if self._lock(_RUNNING, fcntl.LOCK_SH) and not self.is_closed:
            return True
        self.leave(slot)
        return False

    def leave(self, slot: Slot) -> None:
        fcntl.lockf(self._file, fcntl.LOCK_UN)

    def wait_until_open(self, timeout: float) -> None:
        _wait_for(lambda: not self.is_closed, timeout)

    def admit(self, slot: Slot, lease: Lease, max_wait: Callable[[], float]) -> bool:
        job, config = lease.job, lease.tracker.config
        if suspects.is_suspect(job, config) and not self._was_interrupted_here(lease):
            self._has_suspect = self._lock(_SUSPECT, fcntl.LOCK_EX)
            if not self._has_suspect:
                lease.outcome = postpone(lease, suspects.ALONE)
                return False
            self._write(_CLOSED_UNTIL, 0)
            if suspects.is_last_attempt(job, config) and not self._close(lease, max_wait()):
                return False
        if job.timeouts or config.max_timeouts == 2:  # One more timeout would make it a suspect.
            self._write(*_entry(job.id, job.timeouts))
        return True

    def _close(self, lease: Lease, seconds: float) -> bool:
        """Wait for the other triggers. Release the job and return False if the worker stops."""
        self._write(_CLOSED_UNTIL, time.monotonic() + suspects.LONG_JOB_SECONDS)
        lease.outcome = lease.release_outcome()  # A time limit may interrupt the wait.
        with uncounted_wait(lease):
            _wait_for(
                lambda: self._lock(_RUNNING, fcntl.LOCK_EX), min(seconds, suspects.DRAIN_SECONDS)
            )
        self._lock(_RUNNING, fcntl.LOCK_SH)
        if not is_shutting_down():
            lease.outcome = None
        return lease.outcome is None

    def _was_interrupted_here(self, lease: Lease) -> bool:
        earlier = (_entry(lease.job.id, timeouts) for timeouts in range(lease.job.timeouts))
        return any(self._read(offset) == value for offset, value in earlier)

    def _lock(self, byte: int, kind: int) -> bool:
        try:
            fcntl.lockf(
                self._file, kind if kind == fcntl.LOCK_UN else kind | fcntl.LOCK_NB, 1, byte
            )
        except (BlockingIOError, PermissionError):
            return False
        return True

    def _read(self, offset: int) -> float:
        data = os.pread(self._file, _NUMBER.size, offset)
        return float(_NUMBER.unpack(data)[0]) if data else 0.0

    def _write(self, offset: int, value: float) -> None:
        os.pwrite(self._file, _NUMBER.pack(value), offset)


def _entry(job_id: str, timeouts: int) -> tuple[int, int]:
    """Return the offset and the value that record an attempt."""
    value = zlib.crc32(f"{job_id} {timeouts}".encode())
    return _ATTEMPTS + value % _TABLE_SIZE * _NUMBER.size, value


def _wait_for(condition: Callable[[], bool], seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while not (condition() or is_shutting_down()) and (left := deadline - time.monotonic()) > 0:
        time.sleep(min(left, POLL_SECONDS))
