"""Wake a waiting claim when its store reports a new job."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Collection
from queue import Empty, Full
from queue import Queue as Mailbox

from vtrr_django.conf import get_settings
from vtrr_django.execution.listening import ListenerThread
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import all_queues

LINGER_SECONDS = 2.0
"""How long the connections stay open after the last claim, in case its worker comes back."""


class PollWakeups:
    """One process's listeners, one for each store. The caller's lock guards all but ``wait``."""

    def __init__(self) -> None:
        self._listeners: list[ListenerThread] = []
        self._mailboxes: dict[str, Mailbox[None]] = {}
        self._timer: threading.Timer | None = None

    def watch(self, queue: Queue) -> None:
        """Listen for the jobs of this queue, and of the others in its store."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer.join()
            self._timer = None
        if queue.name not in self._mailboxes:
            # A standalone server has one file for each queue, and opens it on first use.
            others = [] if get_settings().standalone else all_queues()
            queues = [queue, *(one for one in others if one.config.place == queue.config.place)]
            new = {one.name: one.source for one in queues if one.name not in self._mailboxes}
            self._mailboxes |= {name: Mailbox(1) for name in new}
            self._listeners.append(ListenerThread(list(new.values()), self.wake))
            self._listeners[-1].start()

    def wake(self, names: Collection[str]) -> None:
        """Wake one claim on each of these queues, or else the next one that waits."""
        for name in names:
            with contextlib.suppress(Full, KeyError):  # KeyError: the listeners are stopping.
                self._mailboxes[name].put_nowait(None)

    def wait(self, name: str, seconds: float) -> None:
        """Sleep until a watched queue may have a new job, for at most ``seconds``."""
        with contextlib.suppress(Empty):
            self._mailboxes[name].get(timeout=seconds)

    def close_soon(self) -> None:
        """Stop listening, unless :meth:`watch` is called again soon."""
        self._timer = threading.Timer(LINGER_SECONDS, self._close)
        self._timer.daemon = True
        self._timer.start()

    def _close(self) -> None:
        for listener in self._listeners:
            listener.stop()
        self._listeners, self._mailboxes = [], {}
