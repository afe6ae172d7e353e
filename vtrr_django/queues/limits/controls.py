"""Pause, resume, throttle and limit a queue. ``Queue`` validates the arguments."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import Final, Protocol

from vtrr_django.db.store import Store
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.settings.rates import Rate
from vtrr_django.domain.values import pluralize
from vtrr_django.engines.base import Engine, Unset
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.queues.limits.plans import declared_shares, logger, update_plans
from vtrr_django.queues.limits.rate_limiter import Limiter
from vtrr_django.queues.limits.settings import read_each
from vtrr_django.queues.limits.throttles import throttle
from vtrr_django.queues.stats.unblocking import is_blocked, is_unblocked

MAX_PLAN_UPDATES: Final = 1000


class _LimitedQueue(Protocol):
    name: str

    @property
    def config(self) -> QueueConfig: ...

    @property
    def engine(self) -> Engine: ...

    def sibling(self, name: str) -> _LimitedQueue: ...


class QueueLimits:
    """Pauses, throttles and limits a queue's tenants. A ``key`` of None means the whole queue."""

    def __init__(self, queue: _LimitedQueue) -> None:
        self._queue = queue
        self._limiter: Limiter | None = None

    @property
    def limiter(self) -> Limiter | None:
        engine, limiter = self._queue.engine, self._limiter
        if engine.config.rate is None:
            return None
        if limiter is None or limiter.engine is not engine:
            limiter = self._limiter = Limiter(engine, engine.config.rate)
        return limiter

    def shares_of(self, partition_keys: Collection[str]) -> dict[str, float]:
        """Read ``SHARES``, logging any error. The next enqueue will raise it."""
        if (setting := self._queue.config.shares) is None:
            return {}
        shares, errors = read_each(partial(declared_shares, setting), partition_keys)
        if error := next(iter(errors.values()), None):
            logger.error(
                "Could not read SHARES for %s in queue %s. They keep their previous share, or 1, "
                "until their next enqueue. Error: %s",
                pluralize(len(errors), "tenant"),
                self._queue.name,
                error,
                exc_info=error,
            )
        return shares

    def _shares(self, key: str | None) -> dict[str, float]:
        return {} if key is None else self.shares_of([key])

    def update_plans(self) -> None:
        """Refresh the rates and concurrency limits of the tenants with the most ready jobs."""
        if (engine := self._queue.engine).config.has_plans:
            tenants = engine.partitions(limit=MAX_PLAN_UPDATES)
            update_plans(engine, [one.partition_key for one in tenants if one.ready])

    def pause(self, key: str | None) -> None:
        (engine := self._queue.engine).lock_for_writing()
        engine.pause(key, shares=self._shares(key))

    def resume(self, key: str | None) -> None:
        (engine := self._queue.engine).lock_for_writing()
        was_blocked = is_blocked(engine, key)
        engine.resume(key, shares=self._shares(key))
        if key is None and self.limiter is not None:
            self.limiter.end_debt()
        if was_blocked:
            after_commit(engine.transaction_alias, partial(self.record_resume, key))

    def throttle(self, key: str | None, seconds: float) -> None:
        queue, rate = self._queue, self._queue.config.rate
        names = rate.queues if rate is not None and key is None else ()
        for name in names or [queue.name]:
            throttle(queue.sibling(name).engine, key, seconds)

    def set_partition(
        self,
        key: str,
        share: float | Unset | None,
        limit: int | Unset | None,
        rate: Rate | Unset | None,
    ) -> None:
        (engine := self._queue.engine).lock_for_writing()
        only_share = isinstance(limit, Unset) and isinstance(rate, Unset)
        was_blocked = not only_share and is_blocked(engine, key)
        if not isinstance(rate, Unset):
            engine.set_rate(key, rate)
        if engine.config.has_plans:
            update_plans(engine, [key])
        engine.set_partition(key, share=share, limit=limit, shares=self._shares(key))
        if was_blocked:
            after_commit(engine.transaction_alias, partial(self.record_resume, key))

    def record_resume(self, key: str | None) -> None:
        """Make health checks count the wait for a worker from now."""
        from vtrr_django.queues.stats.writer import Writer  # noqa: PLC0415 - it imports models

        try:
            if is_unblocked(self._queue.engine, key):
                Writer(self._queue.name, Store(self._queue.config.database)).record_resume()
        except StoreUnavailable as error:
            # The queue has resumed, but health checks may briefly report idle workers.
            logger.warning(
                "Jobs on queue %s were resumed, but the time could not be recorded for health "
                "checks: %s",
                self._queue.name,
                error,
            )
