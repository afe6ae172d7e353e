"""The messages between the parent and a worker process.

A parent of the latest release can outlive an upgrade and start newer children, so keep these
messages, ``ledger.py`` and the paths of pickled classes compatible with it.
"""

from __future__ import annotations

import contextlib
import pickle
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple


class Death(NamedTuple):
    """A report of a dead worker process, whose leases another process must now end.

    Attributes:
        prefix: The start of its lease tokens.
        traceback: The stack of the thread that crashed, if it is known.
        interrupted: Maps each running job's token to a failure reason, or "" if it may be innocent.
        ended: The run times of its last finished jobs by token, or -1 if the outcome is unknown.
    """

    prefix: str
    message: str
    traceback: str
    interrupted: dict[str, str]
    ended: dict[str, float]


@dataclass(kw_only=True)
class Assignment:
    """The parent's first message to a new process. An older parent leaves new fields at defaults.

    Attributes:
        number: The suffix of the process's worker id and heartbeat file, or 0 for none.
        is_only: Whether ``--processes`` is 1. Killing the command then kills its jobs at once.
        first: Whether the process should log warnings about the project's configuration.
        job: A pickled job to run alone, instead of leasing jobs.
        stopped: The process runs no jobs, and only works on the leases of dead or frozen ones.
        on_hold: The process leases no jobs until it receives "begin".
        max_jobs: What is left of ``--max-jobs``, if the process replaces a tainted one.
        exclusive: ``job`` waits until the worker's other jobs have ended.
        place: The id of its ``ProcessSeat``, for the worker's id. Older parents use this name.
    """

    prefix: str
    number: int = 0
    is_only: bool = False
    first: bool = False
    job: bytes | None = None
    stopped: bool = False
    on_hold: bool = False
    max_jobs: int | None = None
    exclusive: bool = False
    place: str = ""


class Channel:
    """A socket that carries tuples of a name and arguments.

    The parent's end never blocks, because a process can freeze in the middle of a message.
    """

    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection
        self.closed = False
        self.unsent = bytearray()
        self._received = bytearray()

    def send(self, *message: Any) -> None:
        data = pickle.dumps(message)
        self.unsent += len(data).to_bytes(4) + data
        self.flush()

    def flush(self) -> None:
        # A dead peer is detected through its pid instead.
        with contextlib.suppress(BlockingIOError, ConnectionError):
            while self.unsent:
                del self.unsent[: self.socket.send(self.unsent)]

    def receive(self) -> Iterator[tuple[Any, ...]]:
        """Yield the complete messages that have arrived, without waiting."""
        try:
            while data := self.socket.recv(1 << 16, socket.MSG_DONTWAIT):
                self._received += data
            self.closed = True
        except (BlockingIOError, ConnectionError) as error:
            self.closed = isinstance(error, ConnectionError)
        while (end := 4 + int.from_bytes(self._received[:4])) <= len(self._received):
            data, self._received = bytes(self._received[4:end]), self._received[end:]
            yield pickle.loads(data)  # noqa: S301 - only our own processes have the socket
