"""The bootstep that connects the feeder to a Celery worker."""

from __future__ import annotations

import socket
from contextlib import suppress
from functools import partial
from typing import Any, Final

from celery import bootsteps

from vtrr_django.contrib.celery import internals
from vtrr_django.contrib.celery.fair.feeder import Feeder
from vtrr_django.contrib.celery.fair.options import ATTRIBUTE
from vtrr_django.contrib.celery.fair.threads import start_guarded

SHUTDOWN_SECONDS: Final = 10.0
"""How long a worker waits for the store to save its last outcomes."""


class FairStep(bootsteps.StartStopStep):  # type: ignore[misc]
    """Celery stops and starts this step whenever it reconnects to the broker."""

    requires = ("celery.worker.consumer.tasks:Tasks",)

    def __init__(self, consumer: Any, **kwargs: Any) -> None:
        super().__init__(consumer, **kwargs)
        self._consumer = consumer
        self._feeder = Feeder(getattr(consumer.app, ATTRIBUTE), self._on_ready)
        self._deliver: partial[None] | None = None
        self._reader, self._writer = socket.socketpair()
        self._reader.setblocking(False)
        self._writer.setblocking(False)

    def start(self, consumer: Any) -> None:
        self._deliver = partial(self._feeder.deliver, consumer, internals.message_handler(consumer))
        if consumer.hub is not None:
            consumer.hub.add_reader(self._reader, self._on_readable)
        self._feeder.consumer = consumer
        if self._feeder.ident is None:
            start_guarded(self._feeder)

    def stop(self, consumer: Any) -> None:
        self._deliver = None
        self._feeder.interrupt()
        if consumer.hub is not None:
            consumer.hub.remove(self._reader)

    def shutdown(self, consumer: Any) -> None:
        """Save the last outcomes. Celery calls this after its pool has stopped."""
        self._feeder.stop()
        if self._feeder.is_alive():
            self._feeder.join(SHUTDOWN_SECONDS)
        self._reader.close()
        self._writer.close()

    def _on_ready(self) -> None:
        """Have the worker's event loop deliver jobs. Any thread can call this."""
        if self._consumer.hub is None:  # Celery also uses its timer for messages with an ETA.
            self._consumer.timer.call_after(0, self._on_readable)
            return
        with suppress(OSError):  # The loop has been woken already, or it has ended.
            self._writer.send(b"\0")

    def _on_readable(self) -> None:
        with suppress(OSError):
            self._reader.recv(4096)
        if (deliver := self._deliver) is not None:
            deliver()
