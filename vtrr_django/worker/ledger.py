"""The *ledger*: shared memory where a process records its jobs, for the parent after a crash."""

from __future__ import annotations

import itertools
import mmap
import os
import struct
import time
from typing import NamedTuple

from vtrr_django.domain.forks import anonymous_file
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.suspects import group_of

_RUNNING = struct.Struct("64s256sIQ")
_ENDED = struct.Struct("64sd")
_ENDED_PER_THREAD = 1000  # The largest prefetch.
_MAX_ENDED = 20_000
_MAX_TRACEBACK = 32 * 1024


class Running(NamedTuple):
    """A running job, as its process records it in shared memory for the parent.

    ``slot`` is its thread's index and ``thread`` the native id. ``group`` is a hash of its queue,
    tenant and task. ``deadline`` is the ``time.monotonic()`` of its hard time limit, or 0.
    """

    slot: int
    token: str
    job_id: str
    group: int
    thread: int
    deadline: float


class Ledger:
    """Shared memory where a process records its running and recently ended jobs for the parent.

    Ended jobs are only overwritten, never removed, because the store ignores ended leases' tokens.
    ``times`` has each thread's deadline, followed by when the process last ran Python code.
    ``started`` counts each thread's jobs, and is not shared. ``faulthandler`` appends the stack of
    a crashing thread to the mapped ``file``.
    """

    def __init__(self, threads: int, file: int | None = None) -> None:
        self._threads = threads
        self._ring = min(_MAX_ENDED, threads * _ENDED_PER_THREAD)
        self._running_at = 8 * (threads + 1)
        self._ended_at = self._running_at + threads * _RUNNING.size
        size = self._ended_at + self._ring * _ENDED.size
        self.file = _new_file(size) if file is None else file
        self._memory = mmap.mmap(self.file, size)
        self.times = memoryview(self._memory)[: self._running_at].cast("d")
        self._count = itertools.count()
        self.started = [0] * threads

    def start(self, slot: int, thread: int, lease: Lease) -> None:
        job = lease.job
        self.started[slot] += 1
        record = job.token.encode(), job.id.encode(), group_of(job), thread
        _RUNNING.pack_into(self._memory, self._running_at + slot * _RUNNING.size, *record)

    def end(self, slot: int, lease: Lease) -> None:
        outcome = lease.outcome
        succeeded = outcome and outcome.kind is OutcomeKind.ACK and outcome.result is None
        runtime = (lease.runtime or 0.0) if succeeded else -1.0
        offset = self._ended_at + next(self._count) % self._ring * _ENDED.size
        _ENDED.pack_into(self._memory, offset, lease.job.token.encode(), runtime)
        self._memory[self._running_at + slot * _RUNNING.size] = 0

    def beat(self) -> None:
        self.times[-1] = time.monotonic()

    def running(self) -> list[Running]:
        records = _RUNNING.iter_unpack(self._memory[self._running_at : self._ended_at])
        return [
            Running(slot, _text(token), _text(job_id), group, thread, self.times[slot])
            for slot, (token, job_id, group, thread) in enumerate(records)
            if token[0]
        ]

    def ended(self) -> dict[str, float]:
        """Map ended jobs' tokens to run times, or to -1 unless they succeeded without a result."""
        records = _ENDED.iter_unpack(self._memory[self._ended_at :])
        return {_text(token): runtime for token, runtime in records if token[0]}

    def traceback(self) -> str:
        return _text(os.pread(self.file, _MAX_TRACEBACK, len(self._memory))).strip()

    def close(self) -> None:
        self.times.release()
        self._memory.close()
        os.close(self.file)


def _new_file(size: int) -> int:
    file = anonymous_file("vtrr-ledger")
    os.ftruncate(file, size)
    os.lseek(file, size, os.SEEK_SET)
    return file


def _text(data: bytes) -> str:
    return data.rstrip(b"\0").decode(errors="replace")
