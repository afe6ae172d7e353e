"""The isolation that a test can ask for. ``enqueuing/isolation.py`` has the automatic kind."""

from __future__ import annotations

import warnings
from collections.abc import Hashable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from django.db import connections
from django.db.backends.base.creation import TEST_DATABASE_PREFIX
from django.test import TransactionTestCase

from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.queues.enqueuing.isolation import Isolation, current_isolation
from vtrr_django.queues.queue import Queue
from vtrr_django.routers import queue_databases

if TYPE_CHECKING:
    from vtrr_django.engines.sql.engine import SQLEngine

ADVICE = "Use the isolated_queues pytest fixture or vtrr_django.testing.IsolatedQueuesMixin."


class NotIsolatedWarning(UserWarning):
    """A test helper was used on a queue that is shared with processes outside the test."""


class isolate_queues(Isolation):  # noqa: N801 - named like Django's override_settings
    """A context manager that stores all jobs in the database and sends no Celery triggers.

    It also covers other threads, ``VTRRQueue`` objects, and queues that are created or
    reconfigured inside the block.
    """


class FakeRedisIsolation(Isolation):
    """Replaces each Redis with an empty fakeredis server, and sends no Celery triggers."""

    def __init__(self) -> None:
        super().__init__()
        self._clients: dict[Hashable, object] = {}

    def engine_config(self, config: QueueConfig) -> QueueConfig:
        if config.engine != "redis":
            return super().engine_config(config)
        from vtrr_django.engines.redis.fake import new_client  # noqa: PLC0415 - it needs redis-py

        client = self._clients.setdefault(config.place, new_client())
        return replace(config, options={**config.options, "CLIENT": client, "MIN_REPLICAS": 0})


class IsolatedQueuesMixin(TransactionTestCase):
    """Isolates all queues for a Django test case class, including its ``setUpTestData()``.

    Its base class makes it work on either side of ``TestCase`` in a list of bases.
    """

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        # The test runner reads this before setUpClass(), to create the test databases.
        cls.databases = with_queue_databases(cls.databases)

    @classmethod
    def setUpClass(cls) -> None:
        cls.enterClassContext(isolate_queues())
        super().setUpClass()


def with_queue_databases(databases: Iterable[str]) -> Any:
    """Add the aliases that queues use to a test's ``databases``."""
    if databases == "__all__":
        return databases
    try:
        return {*databases, *queue_databases().intersection(connections)}
    except ConfigurationError:
        return databases  # Don't abort test discovery. Using a queue raises the error again.


def database_engine(queue: object) -> SQLEngine | None:
    """Return the queue's engine if it stores jobs in a database."""
    engine = queue.engine if isinstance(queue, Queue) else None
    return engine if engine is not None and isinstance(engine, _orm_engine()) else None


def uses_fakeredis(queue: object) -> bool:
    """Return whether the queue's jobs are in fakeredis."""
    return isinstance(queue, Queue) and getattr(queue.engine, "is_fake", False)


def warn_unless_isolated(queue: Queue) -> None:
    """Warn the caller of a test helper if the queue is shared with other processes."""
    advice, config = ADVICE, queue.config
    if not isinstance(queue, Queue):
        problem, advice = "its jobs are on a remote server", "Make sure that it is a test server."
    elif database_engine(queue) is None and not uses_fakeredis(queue):
        problem = f"its ENGINE is {config.engine!r}, which may hold jobs from outside this test"
    elif not _is_test_database(config.database):
        problem = f"database {config.database!r} is not a test database"
        advice += " If the queue has a temporary data_dir, ignore this warning."
    elif config.celery_queue is not None and current_isolation() is None:
        problem = "it sends triggers to the Celery broker"
    else:
        return
    message = f"Queue {queue.name!r} is not isolated: {problem}. {advice}"
    warnings.warn(message, NotIsolatedWarning, stacklevel=3)


def _is_test_database(alias: str) -> bool:
    connection: Any = connections[alias]
    if connection.vendor == "sqlite" and connection.is_in_memory_db():
        return True
    settings = connection.settings_dict
    # Parallel test runs add a suffix to the name.
    prefix = Path(settings["TEST"]["NAME"] or TEST_DATABASE_PREFIX).stem
    return Path(settings["NAME"] or "").name.startswith(prefix)


def _orm_engine() -> type[SQLEngine]:
    # A conftest.py may import this module before models can be imported.
    from vtrr_django.engines.sql.engine import SQLEngine  # noqa: PLC0415

    return SQLEngine
