"""The methods of ``Queue`` that control when its tenants' jobs start."""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from functools import partial

from asgiref.sync import sync_to_async

from vtrr_django.core.base import logger
from vtrr_django.core.enqueue import lock_for_writing
from vtrr_django.core.inspect import InspectableQueue, checked_key
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain import values as checks
from vtrr_django.domain.settings.rates import check_rate
from vtrr_django.domain.values import Duration, Key
from vtrr_django.engines.base import UNSET, Unset
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.limits.plans import update_plans
from vtrr_django.limits.throttles import check_throttle, throttle
from vtrr_django.stats.unblocking import is_blocked, is_unblocked


class ControllableQueue(InspectableQueue):
    """The part of ``Queue`` that pauses, throttles and limits."""

    def pause(self, partition_key: Key | None = None) -> None:
        """Pause the queue, or one tenant. Running jobs will finish. No new jobs will start."""
        key = checked_key(partition_key)
        lock_for_writing(self.engine)
        self.engine.pause(key, shares=self._shares_of(key))

    def resume(self, partition_key: Key | None = None) -> None:
        """Resume the queue, or one tenant, after :meth:`pause` or :meth:`throttle`."""
        key, _ = checked_key(partition_key), self.dispatcher
        lock_for_writing(self.engine)
        was_blocked = is_blocked(self.engine, key)
        self.engine.resume(key, shares=self._shares_of(key))
        self._after_resume(key, was_blocked=was_blocked)

    def throttle(self, seconds: Duration | str, partition_key: Key | None = None) -> None:
        """Start no jobs for a while, such as after an outside service has answered 429.

        This never shortens an earlier throttle. Call :meth:`resume` to end one.

        Args:
            seconds: A duration, or the value of a ``Retry-After`` header.
            partition_key: Throttle only this tenant, in this queue. By default, the throttle
                applies to this queue and to those that share its ``RATE``.
        """
        seconds, key = check_throttle(seconds), checked_key(partition_key)
        rate = self.config.rate
        names = rate.queues if rate is not None and key is None else ()
        for name in names or [self.name]:
            throttle(self._engine_of(name), key, seconds)

    async def athrottle(self, seconds: Duration | str, partition_key: Key | None = None) -> None:
        """Asynchronous version of :meth:`throttle`."""
        await sync_to_async(self.throttle)(seconds, partition_key)

    def set_partition(
        self,
        partition_key: Key,
        *,
        share: float | Decimal | Unset | None = UNSET,
        limit: int | Unset | None = UNSET,
        rate: str | Unset | None = UNSET,
    ) -> None:
        """Set a tenant's share, concurrency limit or rate. The change also applies to waiting jobs.

        This also reads the tenant's values from the settings again.

        Args:
            partition_key: The tenant.
            share: Its share relative to other tenants. None restores the ``SHARES`` setting.
            limit: Its maximum number of running jobs. None restores ``PARTITION_LIMIT``.
            rate: How often its jobs may start, such as "60/m". None restores ``PARTITION_RATE``.
        """
        if share is not None and not isinstance(share, Unset):
            share = checks.check_share(share, "share")
        if not isinstance(limit, Unset):
            limit = checks.check_limit(limit, "limit")
        new_rate = rate if isinstance(rate, Unset) else check_rate(rate, "rate")
        key = checks.check_partition_key(partition_key, "partition_key", required=False)
        _, engine = self.dispatcher, self.engine
        lock_for_writing(engine)
        only_share = isinstance(limit, Unset) and isinstance(rate, Unset)
        was_blocked = not only_share and is_blocked(engine, key)
        if not isinstance(new_rate, Unset):
            engine.set_rate(key, new_rate)
        if engine.config.has_plans:
            update_plans(engine, [key])
        engine.set_partition(key, share=share, limit=limit, shares=self._shares_of(key))
        self._after_resume(key, was_blocked=was_blocked)

    def _after_resume(self, key: str | None, *, was_blocked: bool) -> None:
        """Start the jobs that a change has unblocked."""
        if was_blocked:
            self._after_commit(partial(self._record_resume, key))
        self._dispatch_waiting()

    def _record_resume(self, key: str | None) -> None:
        from vtrr_django.stats.writer import Writer  # noqa: PLC0415 - it imports models

        try:
            if is_unblocked(self.engine, key):
                Writer(self.name, self._database()).record_resume()
        except StoreUnavailable as error:
            # The queue has resumed, but health checks may briefly report idle workers.
            logger.warning(
                "Jobs on queue %s were resumed, but the time could not be recorded for health "
                "checks: %s",
                self.name,
                error,
            )

    def _shares_of(self, key: str | None) -> dict[str, float]:
        return {} if key is None else self._declared_shares([key])

    def _dispatch_waiting(self) -> None:
        if (dispatcher := self.dispatcher) is not None:
            self._after_commit(dispatcher.dispatch_waiting)

    def _after_commit(self, call: Callable[[], object]) -> None:
        after_commit(self.engine.transaction_alias, call)
