"""Choose the engines and trigger senders that keep tests away from the real Redis and broker."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass, replace
from typing import Any

from django.conf import settings

from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.base import Engine
from vtrr_django.queues.enqueuing.detect_tests import is_testing
from vtrr_django.queues.enqueuing.dispatch import Dispatcher


class SilentDispatcher:
    """Registers tasks with Celery, so that they work after the test, but sends no triggers."""

    def __init__(self, real: Dispatcher) -> None:
        self.real = real

    @property
    def app(self) -> Any:
        return self.real.app

    def attach(self) -> None:
        self.real.attach()

    def dispatch(self, count: int) -> int:
        return 0

    def dispatch_waiting(self) -> int:
        return 0

    def kill(self, job_id: str) -> None:
        pass

    def wake(self, delay: float) -> None:
        pass


@dataclass(frozen=True, slots=True)
class StandIn:
    """A queue's engine during tests, with the settings that it was chosen for."""

    engine: Engine
    config: QueueConfig
    caches: object

    def is_current(self, config: QueueConfig) -> bool:
        return self.config is config and self.caches is settings.CACHES


class Isolation:
    """Stores all jobs in the database and sends no triggers. A ``with`` block activates it."""

    def __init__(self) -> None:
        self.stand_ins: dict[Hashable, StandIn] = {}

    def __enter__(self) -> None:
        _entered.append(self)

    def __exit__(self, *exc_info: object) -> None:
        _entered.remove(self)

    def engine_config(self, config: QueueConfig) -> QueueConfig:
        """Return the settings of the engine to use instead of the configured one."""
        return replace(config, engine="orm", options={}, reliable_enqueue=False)

    def dispatcher(self, real: Dispatcher) -> Dispatcher:
        return SilentDispatcher(real)


class _Automatic(Isolation):
    """Like its base, but keeps fakeredis, eager mode and a broker that is in this process."""

    def engine_config(self, config: QueueConfig) -> QueueConfig:
        if config.engine == "orm" or _uses_fakeredis(config):
            return config
        return super().engine_config(config)

    def dispatcher(self, real: Dispatcher) -> Dispatcher:
        conf = real.app.conf
        url = conf.broker_write_url or ""
        urls = url.split(";") if isinstance(url, str) else url
        in_memory = all(
            (conf.broker_transport or one.partition(":")[0]) == "memory" for one in urls
        )
        return real if conf.task_always_eager or in_memory else super().dispatcher(real)


def _uses_fakeredis(config: QueueConfig) -> bool:
    try:
        from vtrr_django.engines.redis import fake  # noqa: PLC0415 - it needs redis-py
    except ImportError:
        return False
    return fake.is_configured(config.options)


_entered: list[Isolation] = []
_automatic = _Automatic()


def current_isolation() -> Isolation | None:
    """Return the isolation that applies to all of this process's threads now, if there is one."""
    if _entered:
        return _entered[-1]
    return _automatic if is_testing() and getattr(settings, "VTRR_ISOLATE_TESTS", True) else None
