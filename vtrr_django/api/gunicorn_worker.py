"""A gunicorn worker that buffers each request in its main loop before giving it a thread.

The signature covers the body, so a request can't be authenticated until its last byte. With
gunicorn's gthread worker, anyone could occupy every thread by sending or reading slowly. Its ASGI
worker doesn't enforce the API's time and memory limits either. Here, a slow client only costs a
socket and some memory, for a limited time.
"""

from __future__ import annotations

import contextlib
import fcntl
import io
import selectors
import signal
import socket
import struct
import sys
import termios
import time
from functools import partial
from http import HTTPStatus
from types import SimpleNamespace
from typing import Any, Final

from gunicorn.http.errors import ConfigurationProblem, InvalidHeader
from gunicorn.workers.base import Worker
from gunicorn.workers.gthread import ThreadWorker

from vtrr_django.api import polling
from vtrr_django.api.request_buffer import MIN_BYTES_PER_SECOND, READ_TIMEOUT, RequestBuffer
from vtrr_django.api.responses import ApiError

CHUNK_BYTES: Final = 256 * 1024

MAX_BUFFERED_BYTES: Final = 128 * 1024 * 1024
"""The limit per process. Above it, the largest incomplete request is rejected."""

SEND_BUFFER_BYTES: Final = 128 * 1024
"""A response up to this size never blocks a thread. All unauthenticated responses are smaller."""

MAX_UNSENT_BYTES: Final = 4096
"""A client's next request is only read once less than this remains of earlier responses."""

IDLE_TIMEOUT: Final = 30.0
WRITE_TIMEOUT: Final = 15.0
LINGER_TIMEOUT: Final = 10.0
STOPPING_TIMEOUT: Final = 2.0  # Replaces the idle and linger timeouts during shutdown.

TIMEOUT_MESSAGE: Final = (
    f"The request timed out. It must arrive within {READ_TIMEOUT:g} seconds, plus one second for "
    f"every {MIN_BYTES_PER_SECOND:,} bytes of its body."
)

STOP_SIGNALS: Final = frozenset({signal.SIGTERM, signal.SIGINT, signal.SIGQUIT})


class BufferingWorker(ThreadWorker):  # type: ignore[misc]
    """Runs ``handle()`` and its callees in threads, and everything else in the main loop.

    The main loop tracks connections that are reading a request, draining earlier responses, or
    lingering before they are closed.
    """

    wsgi: Any

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._reading: dict[Any, RequestBuffer] = {}
        self._draining: dict[Any, float] = {}
        self._lingering: dict[Any, float] = {}
        self._buffered_bytes = 0
        self._next_check = 0.0

    def init_signals(self) -> None:
        super().init_signals()
        # Ctrl-C reaches the whole process group. The arbiter forwards it as SIGTERM.
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)

    def load_wsgi(self) -> None:
        super().load_wsgi()
        self.wsgi = partial(_call_django, self.wsgi)

    def handle_exit(self, sig: int, frame: Any) -> None:
        super().handle_exit(sig, frame)
        polling.polls.stop()

    def is_parent_alive(self) -> bool:
        """Stop as on SIGTERM if the arbiter was killed, so that a new server can use the port."""
        alive = bool(super().is_parent_alive())
        if not alive:
            self.handle_exit(signal.SIGTERM, None)
        return alive

    def handle_quit(self, sig: int, frame: Any) -> None:
        # Skip ThreadWorker's pool shutdown, whose lock the interrupted main loop may hold.
        Worker.handle_quit(self, sig, frame)

    def set_accept_enabled(self, enabled: bool) -> None:
        super().set_accept_enabled(enabled)
        if not enabled and not self.alive:
            # Refuse new connections instead of leaving them in the backlog during shutdown.
            for listener in self.sockets:
                listener.close()

    def enqueue_req(self, conn: Any) -> None:
        """Start buffering a connection's next request."""
        if not hasattr(conn, "buffer"):
            conn.buffer = RequestBuffer()
            with contextlib.suppress(OSError):
                limit = struct.pack("ll", int(WRITE_TIMEOUT), 0)
                conn.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, limit)
        conn.request_size = 0
        conn.sock.setblocking(False)
        if _unsent_bytes(conn.sock) > MAX_UNSENT_BYTES:
            self._draining[conn] = time.monotonic()
        else:
            self._start_reading(conn)

    def _start_reading(self, conn: Any) -> None:
        conn.buffer.restart_timer()
        self._reading[conn] = conn.buffer
        self.poller.register(conn.sock, selectors.EVENT_READ, partial(self._read, conn))
        if conn.buffer:
            self._feed(conn, b"")
        else:
            self._read(conn)

    def _read(self, conn: Any, _: Any = None) -> None:
        if conn not in self._reading:  # It was closed earlier in this round of events.
            return
        chunk = _recv(conn.sock)
        if chunk is None:
            return
        if chunk:
            self._feed(conn, chunk)
        elif conn.buffer.started:
            self._reject(conn, 400, "The request is incomplete.")
        else:
            self._close(conn)

    def _feed(self, conn: Any, chunk: bytes) -> None:
        buffer = conn.buffer
        self._buffered_bytes += len(chunk)
        try:
            buffer.feed(chunk)
        except ApiError as error:
            self._reject(conn, error.status, str(error))
            return
        if buffer.complete:
            self._unregister(conn)
            super().enqueue_req(conn)
            return
        if buffer.expects_continue:
            buffer.expects_continue = False
            with contextlib.suppress(OSError):
                conn.sock.send(b"HTTP/1.1 100 Continue\r\n\r\n")
        if self._buffered_bytes > MAX_BUFFERED_BYTES:
            largest = max(self._reading, key=lambda other: len(other.buffer))
            self._reject(largest, 503, "The server's request buffer is full. Try again.")

    def wait_for_and_dispatch_events(self, timeout: float) -> None:
        """Dispatch events, and enforce timeouts twice a second."""
        super().wait_for_and_dispatch_events(timeout=min(timeout, 1.0))
        now = time.monotonic()
        if now >= self._next_check:
            self._next_check = now + 0.5
            self._check_draining(now)
            self._close_expired(now)

    def _check_draining(self, now: float) -> None:
        for conn, since in list(self._draining.items()):
            if _unsent_bytes(conn.sock) <= MAX_UNSENT_BYTES:
                del self._draining[conn]
                self._start_reading(conn)
            elif now > since + WRITE_TIMEOUT:
                del self._draining[conn]
                self._close(conn)

    def _close_expired(self, now: float) -> None:
        linger = LINGER_TIMEOUT if self.alive else STOPPING_TIMEOUT
        idle = IDLE_TIMEOUT if self.alive else STOPPING_TIMEOUT
        if not self.alive:  # Before version 27, gunicorn doesn't shorten these timeouts.
            for conn in self.keepalived_conns:
                conn.timeout = min(conn.timeout, now + STOPPING_TIMEOUT)
        for conn in [conn for conn, since in self._lingering.items() if now > since + linger]:
            self._close(conn)
        expired = [conn for conn, buffer in self._reading.items() if now > buffer.deadline(idle)]
        if self.nr_conns >= self.worker_connections:
            # At the connection limit, close the oldest connections to make room.
            count = self.worker_connections // 10
            for conn in list(self._lingering)[:count]:
                self._close(conn)
            expired += list(self._reading)[:count]
        for conn in dict.fromkeys(expired):
            if conn.buffer.started:
                self._reject(conn, 408, TIMEOUT_MESSAGE)
            else:
                self._close(conn)

    def finish_request(self, conn: Any, fs: Any) -> None:
        self._buffered_bytes -= conn.request_size
        keep_alive = not fs.cancelled() and fs.exception() is None and fs.result()
        if not keep_alive:
            self._linger(conn)
        elif conn.buffer:
            self.enqueue_req(conn)
        else:
            super().finish_request(conn, fs)

    def _reject(self, conn: Any, status: int, message: str) -> None:
        self._unregister(conn)
        _send_error(conn.sock, status, message)
        self._linger(conn)

    def _linger(self, conn: Any) -> None:
        """Discard input until the client disconnects. A TCP reset could lose the response."""
        self._buffered_bytes -= len(conn.buffer)
        conn.buffer = RequestBuffer()
        try:
            conn.sock.setblocking(False)
            conn.sock.shutdown(socket.SHUT_WR)
        except OSError:
            self._close(conn)
            return
        self._lingering[conn] = time.monotonic()
        self.poller.register(conn.sock, selectors.EVENT_READ, partial(self._discard, conn))

    def _discard(self, conn: Any, _: Any) -> None:
        if conn in self._lingering and _recv(conn.sock) == b"":
            self._close(conn)

    def _unregister(self, conn: Any) -> None:
        was_reading = self._reading.pop(conn, None) is not None
        if self._lingering.pop(conn, None) is not None or was_reading:
            self.poller.unregister(conn.sock)

    def _close(self, conn: Any) -> None:
        self._unregister(conn)
        self._buffered_bytes -= len(conn.buffer)
        self.nr_conns -= 1
        conn.close()

    def handle(self, conn: Any) -> Any:
        """Pass a buffered request to gunicorn's parser."""
        conn.init()
        head, conn.body = conn.buffer.take()
        conn.request_size = len(head) + len(conn.body)
        conn.parser.unreader.unread(head)
        return super().handle(conn)

    def handle_request(self, req: Any, conn: Any) -> Any:
        req.body = io.BytesIO(conn.body)
        if not conn.buffer.includes_body:
            req.force_close()  # The unread body must not be parsed as the next request.
        return super().handle_request(req, conn)

    def handle_error(self, req: Any, client: Any, addr: Any, exc: Exception) -> None:
        """Respond to malformed HTTP with gunicorn's status and a JSON body."""
        outside_prefix = isinstance(exc, ConfigurationProblem)
        # gunicorn's status is only available from the HTML page that it writes to the socket.
        written: list[bytes] = []
        recorder = SimpleNamespace(gettimeout=lambda: 0.0, sendall=written.append)
        # A path outside SCRIPT_NAME would be a 500, but clients can cause it: proxies route by the
        # normalized path and forward the original, such as "//jobs/".
        reported = InvalidHeader(str(exc), req) if outside_prefix else exc
        super().handle_error(req, recorder, addr, reported)
        status = int(written[0].split()[1]) if written else 400
        message = f"Malformed HTTP request: {exc}"
        if outside_prefix:
            message = f"The path must start with the SCRIPT_NAME that the proxy sends: {exc}"
        elif status == HTTPStatus.NOT_IMPLEMENTED:
            message = f"Send Content-Length instead of Transfer-Encoding: {exc}"
        elif status >= 500:
            message = "Internal server error. Check the server log."
        _send_error(client, status, message[:300])


def _send_error(sock: socket.socket, status: int, message: str) -> None:
    response = ApiError(status, message, headers={"Connection": "close"}).response()
    status_line = f"HTTP/1.1 {status} {response.reason_phrase}\r\n"
    with contextlib.suppress(OSError):
        sock.sendall(status_line.encode() + response.serialize())


def _recv(sock: socket.socket) -> bytes | None:
    """Return the next chunk, None if there is no data yet, or b"" if the connection has ended."""
    try:
        return sock.recv(CHUNK_BYTES)
    except BlockingIOError:
        return None
    except OSError:
        return b""


def _call_django(app: Any, environ: dict[str, Any], start_response: Any) -> Any:
    if not environ["PATH_INFO"].startswith("/"):
        # Django would send an HTML page for "OPTIONS *" and CONNECT.
        error = ApiError(400, "The path must start with a slash.").response()
        start_response("400 Bad Request", list(error.items()))
        return [error.content]
    response = app(environ, start_response)
    _grow_send_buffer(environ["gunicorn.socket"], len(getattr(response, "content", b"")))
    if environ["REQUEST_METHOD"] == "HEAD":  # Some gunicorn versions would send the body.
        response.close()
        return []
    return response


def _grow_send_buffer(sock: socket.socket, size: int) -> None:
    """Enlarge the send buffer, which starts at 16 KiB, so that the response fits."""
    if (
        MAX_UNSENT_BYTES < size <= SEND_BUFFER_BYTES
        and sock.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) < SEND_BUFFER_BYTES
    ):
        with contextlib.suppress(OSError):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)


def _unsent_bytes(sock: socket.socket) -> int:
    """Return the size of a socket's send queue, or 0 if the platform doesn't report it."""
    try:
        return int.from_bytes(fcntl.ioctl(sock, termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    except OSError:
        return 0
