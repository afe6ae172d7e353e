"""The messages between the parent and a worker process."""

from __future__ import annotations

import contextlib
import pickle
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple


class Death(NamedTuple):
    """A process that ended with leases, which another process must now end.

    Attributes:
        prefix: The start of its lease tokens.
        traceback: The stack of the thread that crashed, if it is known.
        interrupted: Maps the tokens of running jobs to a reason, or "" if they may be innocent.
        ended: The result of ``Ledger.ended()``.
    """

    prefix: str
    message: str
    traceback: str
    interrupted: dict[str, str]
    ended: dict[str, float]


@dataclass(kw_only=True)
class Assignment:
    """The first message to a process. If an older parent sent it, new fields have their defaults.

    Attributes:
        number: The suffix of its worker id and heartbeat file, or 0.
        is_only: Whether ``--processes`` is 1. Killing the command then kills its jobs at once.
        first: Whether it should report on the project's configuration.
        job: The only job that it runs, pickled by the process that leased it.
        stopped: It only ends the leases of dead processes.
        on_hold: It leases no jobs until it receives "begin".
        may_drain: The parent understands the message "draining".
        may_pause: The parent understands the message "suspect".
        exclusive: Its job waits for the worker's other jobs.
    """

    prefix: str
    number: int = 0
    is_only: bool = False
    first: bool = False
    job: bytes | None = None
    stopped: bool = False
    on_hold: bool = False
    may_drain: bool = False
    may_pause: bool = False
    exclusive: bool = False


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
        # If the other process has died, this one notices it through its pid.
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
