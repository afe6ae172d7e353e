"""Buffer the bytes of a connection until they form a complete request."""

from __future__ import annotations

import re
import time
from typing import Final

from vtrr_django.api.parsing import MAX_BODY_BYTES
from vtrr_django.api.responses import ApiError

READ_TIMEOUT: Final = 15.0
MIN_BYTES_PER_SECOND: Final = 64 * 1024
"""A request must arrive within the timeout, plus the time that its body takes at this rate."""

MAX_HEAD_BYTES: Final = 64 * 1024

_END_OF_HEAD: Final = b"\r\n\r\n"
_FRAMING = re.compile(rb"\r\n(?:content-length|transfer-encoding)[ \t]*:", re.IGNORECASE)
_LENGTH = re.compile(rb"\r\ncontent-length:[ \t]*([0-9]{1,18})[ \t]*(?=\r\n)", re.IGNORECASE)
_EXPECT = re.compile(rb"\r\nexpect:[ \t]*100-continue[ \t]*(?=\r\n)", re.IGNORECASE)


class RequestBuffer:
    """The data received on one connection. Only one thread uses it at a time.

    Attributes:
        started: Whether any part of the next request has arrived.
        complete: Whether the request is ready to be served.
        includes_body: False if the body's length is unknown or too large. Such a request is served
            without its body, so that it can be rejected.
        expects_continue: Whether the client is waiting for ``100 Continue``.
    """

    def __init__(self) -> None:
        self._data = bytearray()
        self.includes_body = True
        self._reset()

    def _reset(self) -> None:
        self.complete = self.expects_continue = False
        self._head_size = self._body_size = self._searched = 0
        self.started = bool(self._data)
        self.restart_timer()

    def __len__(self) -> int:
        return len(self._data)

    def restart_timer(self) -> None:
        self._since = time.monotonic()

    def deadline(self, idle_timeout: float) -> float:
        """Return the monotonic time by which the request must start, or be complete."""
        if not self.started:
            return self._since + idle_timeout
        return self._since + READ_TIMEOUT + self._body_size / MIN_BYTES_PER_SECOND

    def feed(self, chunk: bytes) -> None:
        """Add received bytes. Raise ApiError if the headers are too long."""
        if chunk and not self.started:
            self.started, self._since = True, time.monotonic()
        self._data += chunk
        if not self._head_size:
            end = self._data.find(_END_OF_HEAD, max(0, self._searched - len(_END_OF_HEAD) + 1))
            if end < 0:
                self._searched = len(self._data)
                if len(self._data) > MAX_HEAD_BYTES:
                    raise ApiError(
                        431, f"The headers exceed the limit of {MAX_HEAD_BYTES:,} bytes."
                    )
                return
            self._read_head(end + len(_END_OF_HEAD))
        self.complete = len(self._data) >= self._head_size + self._body_size

    def _read_head(self, end: int) -> None:
        head = bytes(self._data[:end])
        framing, lengths = _FRAMING.findall(head), _LENGTH.findall(head)
        length = int(lengths[0]) if lengths else 0
        self.includes_body = len(lengths) == len(framing) <= 1 and length <= MAX_BODY_BYTES
        self._body_size = length if self.includes_body else 0
        # Remove Expect so that gunicorn doesn't send its own 100 Continue.
        self.expects_continue = bool(self._body_size and _EXPECT.search(head))
        head = _EXPECT.sub(b"", head)
        self._data[:end] = head
        self._head_size = len(head)

    def take(self) -> tuple[bytes, bytes]:
        """Remove the complete request, and return its head and body."""
        end = self._head_size + self._body_size
        head, body = bytes(self._data[: self._head_size]), bytes(self._data[self._head_size : end])
        del self._data[:end]
        self._reset()
        return head, body
