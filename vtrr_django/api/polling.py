"""Long polling. Each waiting claim occupies a server thread, so their number is limited."""

from __future__ import annotations

import math
import socket
import threading
import time
from collections.abc import Callable
from typing import Final

from django.db import connections
from django.http import HttpRequest

from vtrr_django.api.wakeups import PollWakeups
from vtrr_django.conf import get_settings
from vtrr_django.domain.context.tracing import untraced
from vtrr_django.domain.forks import at_fork
from vtrr_django.domain.leasing.request import LeaseReply, Wait
from vtrr_django.execution.connections.hooks import DjangoHooks
from vtrr_django.execution.connections.pools import return_pooled_connections
from vtrr_django.queues.queue import Queue

DEFAULT_LIMIT: Final = 8

RETRY_AFTER: Final = 2
"""Seconds until a client that couldn't wait should poll again. Idle workers poll this often."""

_MIN_INTERVAL, _MAX_INTERVAL, _BACKOFF = 0.02, 0.5, 1.5

_MIN_RATE_PAUSE: Final = 0.001


class LongPolls:
    """The waiting requests of one process.

    Attributes:
        threads: The number of server threads. Only ``vtrr_serve`` sets this. Under other servers,
            no request waits unless ``LONG_POLLS`` is set.
    """

    def __init__(self, threads: int | None = None) -> None:
        self.threads = threads
        self._stopping = False
        self.reset()

    def reset(self) -> None:
        """Start with no waiting requests, as in a forked process."""
        self._count = 0
        self._lock = threading.Lock()
        self._wakeups = PollWakeups()

    def stop(self) -> None:
        """End all long polls and allow no more. Signal handlers call this, so it takes no lock."""
        self._stopping = True

    def poll(
        self,
        queue: Queue,
        lease: Callable[[], LeaseReply],
        seconds: float,
        request: HttpRequest,
    ) -> tuple[LeaseReply, int | None]:
        """Call ``lease`` until it returns jobs, the time is up or the client disconnects.

        Return the last reply and, if the request wasn't allowed to wait, its ``Retry-After`` value.
        """
        deadline = time.monotonic() + seconds
        if seconds > 0 and _is_disconnected(request):
            return LeaseReply(), None
        with untraced():
            leased_at, reply = time.monotonic(), lease()
        if reply.jobs or seconds <= 0:
            return reply, None
        in_transaction = any(db.in_atomic_block for db in connections.all(initialized_only=True))
        with self._lock:
            if in_transaction or self._stopping or self._count >= self._limit():
                return reply, _retry_after(reply.wait)
            self._wakeups.watch(queue)
            self._count += 1
        try:
            hooks, interval = DjangoHooks(), _MIN_INTERVAL
            while not reply.jobs and (remaining := deadline - time.monotonic()) > 0:
                return_pooled_connections()
                pause = min(_pause(reply.wait, leased_at, interval), remaining)
                if reply.wait and reply.wait.whole_queue:
                    time.sleep(pause)  # New jobs cannot start earlier.
                else:
                    self._wakeups.wait(queue.name, pause)
                if self._stopping or _is_disconnected(request):
                    break
                with untraced():
                    hooks.before_store()
                    leased_at, reply = time.monotonic(), lease()
                interval = min(interval * _BACKOFF, _MAX_INTERVAL)
            return reply, None
        finally:
            with self._lock:
                self._count -= 1
                if not self._count:
                    self._wakeups.close_soon()
                else:
                    self._wakeups.wake([queue.name])  # There may be jobs for the next claim too.

    def _limit(self) -> int:
        setting = get_settings().long_polls
        if self.threads is None:
            return setting or 0
        if setting is None:
            return min(DEFAULT_LIMIT, self.threads // 2)
        return min(setting, self.threads - 1)  # Keep one thread for other requests.


def _pause(wait: Wait | None, leased_at: float, interval: float) -> float:
    """Return the time until the next lease. A rate limit's wait replaces the polling interval."""
    if wait is None or not wait.seconds:
        return interval
    return min(max(leased_at + wait.seconds - time.monotonic(), _MIN_RATE_PAUSE), _MAX_INTERVAL)


def _retry_after(wait: Wait | None) -> int:
    """Return whole seconds, for clients that ignore a response's ``rate_limit``."""
    return RETRY_AFTER if wait is None else min(max(1, math.ceil(wait.seconds)), RETRY_AFTER)


def _is_disconnected(request: HttpRequest) -> bool:
    """Return whether the client has closed the connection. This is only known under gunicorn."""
    sock = request.META.get("gunicorn.socket")
    if sock is None:
        return False
    try:
        return not sock.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except (BlockingIOError, ValueError):  # There is no data, or a TLS socket can't peek.
        return False
    except OSError:
        return True


polls = LongPolls()
at_fork(after_in_child=polls.reset)
