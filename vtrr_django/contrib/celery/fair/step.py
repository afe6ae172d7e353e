"""Connect the feeder to a Celery worker, and the worker's requests to their jobs and tenants."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from celery import bootsteps, signals

from vtrr_django.contrib.celery import internals
from vtrr_django.contrib.celery.broker import logger
from vtrr_django.contrib.celery.fair.coverage import log_coverage
from vtrr_django.contrib.celery.fair.delivery import delivery_of
from vtrr_django.contrib.celery.fair.feeder import Feeder
from vtrr_django.contrib.celery.fair.isolation import isolate_tasks
from vtrr_django.contrib.celery.fair.options import ATTRIBUTE, NEVER_HELD, TENANT
from vtrr_django.contrib.celery.fair.order import QueueOrder, has_strict_order
from vtrr_django.contrib.celery.fair.running import Run, run_task, submit
from vtrr_django.contrib.celery.fair.scheduled import register_scheduled
from vtrr_django.contrib.celery.fair.threads import start_guarded

SHUTDOWN_SECONDS: Final = 10.0
"""How long a worker waits for the store to save its last outcomes."""


class FairStep(bootsteps.StartStopStep):  # type: ignore[misc]
    """Celery stops and starts this step whenever it reconnects to the broker."""

    requires = ("celery.worker.consumer.tasks:Tasks",)

    def __init__(self, consumer: Any, **kwargs: Any) -> None:
        super().__init__(consumer, **kwargs)
        fair, conf = getattr(consumer.app, ATTRIBUTE), consumer.app.conf
        # A spawned pool process gets these settings, and must call make_fair() too.
        conf.update({ATTRIBUTE: True, "include": (fair.module, *conf.include)})
        self._fair = fair
        self._feeder = Feeder(fair, self._wake_loop)
        internals.intercept_requests(consumer, partial(_on_request, self._feeder))
        isolate_tasks(consumer.pool)
        register_scheduled()
        self._deliver: partial[None] | None = None
        self._reader, self._writer = socket.socketpair()
        self._reader.setblocking(consumer.hub is None)
        self._writer.setblocking(False)
        self._thread = None
        if consumer.hub is None:  # Some brokers and pools have no event loop.
            self._thread = threading.Thread(target=self._loop, name="vtrr-delivery", daemon=True)

    def start(self, consumer: Any) -> None:
        self._deliver = partial(
            self._feeder.slots.deliver, consumer, internals.message_handler(consumer)
        )
        if consumer.hub is not None:
            consumer.hub.add_reader(self._reader, self._on_readable)
        if has_strict_order(consumer):
            self._feeder.order = QueueOrder(self._fair, consumer, self._feeder.slots)
        self._feeder.slots.consumer = consumer
        if self._feeder.ident is None:
            internals.warn_if_untested()
            log_coverage(self._fair)
            start_guarded(self._feeder)
            if self._thread is not None:
                self._thread.start()

    def stop(self, consumer: Any) -> None:
        self._deliver = None
        self._feeder.slots.interrupt()
        if (order := self._feeder.order) is not None:
            order.is_connected, self._feeder.order = False, None
        if consumer.hub is not None:
            consumer.hub.remove(self._reader)

    def shutdown(self, consumer: Any) -> None:
        """Save the last outcomes. Celery calls this after its pool has stopped."""
        if self._thread is not None and self._thread.is_alive():
            self._writer.shutdown(socket.SHUT_WR)
            self._thread.join()  # The solo pool runs its tasks there.
        internals.send_acknowledgements(consumer)
        self._feeder.stop()
        if self._feeder.is_alive():
            self._feeder.join(SHUTDOWN_SECONDS)
        self._reader.close()
        self._writer.close()

    def _wake_loop(self) -> None:
        with suppress(OSError):  # The reader has been woken already, or has ended.
            self._writer.send(b"\0")

    def _on_readable(self) -> bool:
        """Deliver the leased jobs. Return False if the worker has shut down."""
        with suppress(BlockingIOError):
            if not self._reader.recv(4096):
                return False
        if (deliver := self._deliver) is not None:
            deliver()
        return True

    def _loop(self) -> None:
        while True:
            try:
                if not self._on_readable():
                    return
            except Exception:  # noqa: BLE001 - the job was released, and the consumer reconnects
                logger.exception("Could not pass a job to Celery.")


def _on_received(request: Any, **kwargs: Any) -> None:
    if getattr(request.app, ATTRIBUTE, None) is None:
        return
    if delivery := delivery_of(request.message.properties):
        delivery.follow(request)
    elif key := request.request_dict.get(TENANT):
        # The runner of a @queue.task enters TENANT_SCOPE itself.
        scoped = not (
            request.task.name.startswith(NEVER_HELD) or hasattr(request.task, "vtrr_queue")
        )
        internals.intercept_execution(request, partial(submit, run_task, Run(key, scoped)))


def _on_request(feeder: Feeder, to_pool: Callable[[Any], object], request: Any) -> None:
    """Receive a request that is ready to run, from a job or from the broker."""
    if delivery := delivery_of(request.message.properties):
        delivery.wait_for_room(to_pool)
    elif (order := feeder.order) is None:
        to_pool(request)
    else:
        if not order.hold(to_pool, request):
            to_pool(request)
        feeder.wake()  # It may now be another queue's turn.


def _on_revoked(request: Any, expired: bool, **kwargs: Any) -> None:
    if delivery := delivery_of(request.properties):
        delivery.revoked(expired=expired)


signals.task_received.connect(_on_received, weak=False)
signals.task_revoked.connect(_on_revoked, weak=False)
