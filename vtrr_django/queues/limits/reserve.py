"""Tell an engine how many slots a queue's workers have, so that it can keep ``RESERVE`` free."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from django.db import Error

from vtrr_django.db.store import Store
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import StoreUnavailable

Exchange = Callable[[LeaseRequest], LeaseReply]


class Reserve:
    """Adds a queue's total worker slots to lease requests, so the engine can apply ``RESERVE``."""

    def __init__(self) -> None:
        self._total = 0
        self._is_too_low = False

    def report(self, engine: Engine, worker_id: str | None = None, slots: int = 0) -> None:
        """Record a worker's slots, if one is given, and refresh the total."""
        from vtrr_django.queues.stats import capacity  # noqa: PLC0415 - it imports models

        store = Store(engine.config.database)
        if worker_id is not None:
            capacity.save_slots(store, {(engine.name, worker_id): slots})
        self.set_total(capacity.read_slots(store, [engine.name]).total())

    def set_total(self, slots: int) -> None:
        self._total, self._is_too_low = slots, False

    def exchange(self, engine: Engine, send: Exchange, request: LeaseRequest) -> LeaseReply:
        """Pass ``request`` to ``send``, with all workers' slots as its ``capacity``.

        If all seem busy, recount them and retry, because a worker may just have been added. If they
        still do, a dead or uncounted worker has leases, so ignore ``RESERVE`` until a recount.
        """
        own, reply = request.capacity, send(self._with_capacity(engine, request))
        if reply.jobs or not own or reply.busy_slots < self._capacity(engine, own):
            return reply
        try:
            self.report(engine)
        except (StoreUnavailable, Error) as error:  # Redis can lease without the database.
            engine.on_left_undone(error)
        self._is_too_low = reply.busy_slots >= self._capacity(engine, own)
        try:
            second = send(self._with_capacity(engine, replace(request, outcomes=())))
        except StoreUnavailable:
            if not request.outcomes:
                raise
            second = LeaseReply(is_partial=True)
        return replace(second, accepted=reply.accepted)

    def _capacity(self, engine: Engine, own: int) -> int:
        return max(own, self._total, engine.config.max_concurrency)

    def _with_capacity(self, engine: Engine, request: LeaseRequest) -> LeaseRequest:
        known = request.capacity and not self._is_too_low
        return replace(request, capacity=self._capacity(engine, request.capacity) if known else 0)
