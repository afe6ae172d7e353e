"""Tell an engine how many slots a queue's workers have, so that it can keep ``RESERVE`` free."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from django.db import Error

from vtrr_django.db.store import Store
from vtrr_django.domain.job import LeasedJob, Outcome
from vtrr_django.domain.leasing.demand import DEMAND
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import StoreUnavailable

Result = tuple[list[bool], list[LeasedJob]]
Send = Callable[[Sequence[Outcome], int], Result]


class Reserve:
    """One process's knowledge of the slots of one queue."""

    def __init__(self) -> None:
        self._total = 0
        self._is_too_low = False

    def report(self, engine: Engine, worker_id: str | None = None, slots: int = 0) -> None:
        """Record a worker's slots, if one is given, and read those of all workers."""
        from vtrr_django.stats import capacity  # noqa: PLC0415 - it imports models

        store = Store(engine.config.database)
        if worker_id is not None:
            capacity.save_slots(store, engine.name, worker_id, slots)
        self._total, self._is_too_low = capacity.read_slots(store, engine.name), False

    def lease(self, engine: Engine, send: Send, outcomes: Sequence[Outcome], n: int) -> Result:
        """Call ``send``. If it finds every known slot busy, check the sum and try again.

        A worker may just have been added. Otherwise the leases are those of a dead worker, or of
        one that reports no slots, and nothing is reserved until the next report.
        """
        own = DEMAND.get().capacity
        (done, jobs), busy = self._send(engine, send, outcomes, n)
        if jobs or not own or busy < self._capacity(engine, own):
            return done, jobs
        try:
            self.report(engine)
        except (StoreUnavailable, Error) as error:  # Redis can lease without the database.
            engine.on_left_undone(error)
        self._is_too_low = busy >= self._capacity(engine, own)
        try:
            return done, self._send(engine, send, [], n)[0][1]
        except StoreUnavailable:
            if not outcomes:
                raise
            return done, []  # The caller must learn that its outcomes were saved.

    def _capacity(self, engine: Engine, own: int) -> int:
        return max(own, self._total, engine.config.max_concurrency)

    def _send(
        self, engine: Engine, send: Send, outcomes: Sequence[Outcome], n: int
    ) -> tuple[Result, int]:
        """Also return the number of busy slots, or 0 if the engine didn't count them."""
        own = DEMAND.get()
        known = own.capacity and not self._is_too_low
        demand = replace(own, capacity=self._capacity(engine, own.capacity) if known else 0, busy=0)
        outer = DEMAND.set(demand)
        try:
            return send(outcomes, n), demand.busy
        finally:
            DEMAND.reset(outer)
