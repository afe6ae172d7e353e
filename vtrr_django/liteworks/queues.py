"""Queues that each have their own file, ``{data_dir}/{name}.db``."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from django.apps import apps
from django.conf import ENVIRONMENT_VARIABLE, settings

from vtrr_django.db.store import CONNECTORS, Store
from vtrr_django.domain.forks import fork_safe_lock
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.values import check_queue_name
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import ConfigurationError, UnknownQueueError, VTRRError
from vtrr_django.liteworks.connections import alias_for, connect
from vtrr_django.liteworks.files import check_file, setup_django
from vtrr_django.queues.queue import Queue
from vtrr_django.worker.worker import Worker

MAX_QUEUES: Final = 100
"""The server's limit. Each of its threads keeps a connection to each queue's file."""

_setup_lock = fork_safe_lock()


def _path(data_dir: Path, name: str) -> Path:
    return data_dir / f"{check_queue_name(name, 'queue')}.db"


class FileQueue(Queue):
    """A queue that uses its file directly. The file is created on first use."""

    def __init__(self, data_dir: Path, name: str, config: QueueConfig) -> None:
        self._path = _path(data_dir, name)
        super().__init__(name, replace(config, database=alias_for(self._path)))
        check_file(self._path)
        CONNECTORS[alias_for(self._path)] = self._open
        with _setup_lock:
            if not settings.configured and not os.environ.get(ENVIRONMENT_VARIABLE):
                setup_django()

    @property
    def engine(self) -> Engine:
        """The storage engine."""
        self._open()
        return super().engine

    def worker(self, **options: Any) -> Worker:
        """Return a worker for this queue. See :meth:`Queue.worker`."""
        self._open()
        return super().worker(**options)

    def _database(self) -> Store:
        self._open()
        return super()._database()

    def _open(self) -> None:
        if not (apps.apps_ready and apps.is_installed("vtrr_django")):
            raise ConfigurationError(
                'This process has Django settings, so data_dir requires "vtrr_django" in '
                "INSTALLED_APPS and a call to django.setup()."
            )
        connect(self._path)


class QueueDirectory(Mapping[str, QueueConfig]):
    """The server's replacement for ``VTRR["QUEUES"]``. Looking up a new name creates its file."""

    def __init__(self, data_dir: Path, config: QueueConfig) -> None:
        self._data_dir = data_dir
        self._config = config
        self._open: dict[str, tuple[Path, QueueConfig]] = {}

    def __getitem__(self, name: str) -> QueueConfig:
        if name in self._open:
            path, config = self._open[name]
        else:
            path = _path(self._data_dir, name)
            config = replace(self._config, database=alias_for(path))
        connect(path, before_create=self._check_limit)
        return self._open.setdefault(name, (path, config))[1]

    def _check_limit(self) -> None:
        if len(self) >= MAX_QUEUES:
            raise UnknownQueueError(
                f"Cannot create another queue because this server allows {MAX_QUEUES} queues. Use "
                "partition_key instead of a queue per tenant, or stop the server and delete the "
                "files of unused queues."
            )

    def __iter__(self) -> Iterator[str]:
        return iter(self.scan()[0])

    def __len__(self) -> int:
        return len(self.scan()[0])

    def __contains__(self, name: object) -> bool:
        return name in self.scan()[0]

    def scan(self) -> tuple[list[str], dict[str, VTRRError]]:
        """Return the queue names, and the reason why each other ``.db`` file is not a queue."""
        names, errors = [], {}
        for path in self._data_dir.glob("*.db"):
            try:
                if path.stem not in self._open:
                    check_file(_path(self._data_dir, path.stem))
            except VTRRError as error:
                errors[path.name] = error
            else:
                names.append(path.stem)
        return sorted(names), errors
