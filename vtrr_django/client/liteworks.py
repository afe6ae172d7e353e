"""A liteworks-style interface to a remote queue or a queue of the Django project."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from vtrr_django import conf
from vtrr_django.domain.values import Duration, check_queue_name
from vtrr_django.exceptions import ConfigurationError, ValidationError
from vtrr_django.worker.worker import Worker

if TYPE_CHECKING:
    from vtrr_django.client.remote import RemoteQueue
    from vtrr_django.queues.queue import Queue

REMOTE_OPTIONS = ("timeout", "patience", "retry", "http_options")

_INHERITED = (
    *("COST", "ENQUEUE_ON_COMMIT", "MAX_PAYLOAD_BYTES", "MAX_RESULT_BYTES"),
    *("RESULT_TTL", "BATCH_TTL", "HISTORY_TTL"),
)
"""The defaults that also apply to a queue outside the settings, which only its own worker runs."""


class Liteworks:
    """A queue for code written for liteworks. New code can use ``get_queue`` or ``RemoteQueue``.

    Django settings take precedence over ``completed_retention`` and, for a local queue, over
    ``visibility_timeout``. Without a ``VTRR`` setting, ``default`` counts as configured. A local
    queue that isn't configured is stored in the default database.

    Args:
        queue: The queue's name.
        base_url: The URL of the API. If None, use a queue of this Django project.
        secret: The server's ``VTRR["SECRET"]``. It is ignored without a ``base_url``.
        visibility_timeout: The lease length in seconds. Workers renew leases while jobs run.
        completed_retention: The number of completed jobs to keep. None keeps all.
        options: ``timeout``, ``patience``, ``retry`` or ``http_options`` for the ``RemoteQueue``.

    Attributes:
        queue: The underlying ``Queue`` or ``RemoteQueue``.

    Raises:
        ConfigurationError: An argument is invalid, a remote queue lacks httpx, or a local queue
            lacks Django settings.
    """

    def __init__(
        self,
        queue: str = "default",
        base_url: str | None = None,
        secret: str | None = None,
        visibility_timeout: Duration = 30.0,
        completed_retention: int | None = 1000,
        **options: Any,
    ) -> None:
        for name in options:
            if name not in REMOTE_OPTIONS:
                raise TypeError(f"Liteworks() got an unexpected keyword argument {name!r}")
            if base_url is None:
                raise ConfigurationError(
                    f"{name}: This option requires a base_url. Configure a local queue in "
                    "VTRR['QUEUES'] instead."
                )
        self.queue: Queue | RemoteQueue
        if base_url is None:
            self.queue = local_queue(queue, visibility_timeout, completed_retention)
        else:
            try:
                remote_queue = remote_queue_class()
            except ModuleNotFoundError as error:
                if error.name != "httpx":
                    raise
                raise ConfigurationError(str(error)) from error
            self.queue = remote_queue(
                queue,
                base_url=base_url,
                secret=secret,
                visibility_timeout=visibility_timeout,
                **options,
            )

    def __repr__(self) -> str:
        return f"<Liteworks on {self.queue!r}>"

    def handler(self, function: Any = None, /, **options: Any) -> Any:
        """Register a function as the handler of a dataclass. See :meth:`Queue.handler`."""
        return self.queue.handler(function, **options)

    def task(self, function: Any = None, /, **options: Any) -> Any:
        """Register a function as a task. See :meth:`Queue.task`."""
        decorate: Any = self.queue.task(**options)
        return decorate if function is None else decorate(function)

    def publish(self, message: object, **options: Any) -> str:
        """Enqueue a dataclass instance and return the job's id. See :meth:`Queue.publish`."""
        return self.queue.publish(message, **options)

    def publish_many(self, messages: Iterable[object], **options: Any) -> list[str]:
        """Enqueue messages or ``(message, options)`` pairs, and return their ids in order.

        This is atomic for a local queue. See :meth:`Queue.put_all`.
        """
        return self.queue.publish_many(messages, **options)

    def stats(self) -> dict[str, Any]:
        """Return the queue's counts and recent jobs. See :meth:`Queue.stats`."""
        return self.queue.stats()

    async def apublish(self, message: object, **options: Any) -> str:
        """Asynchronous version of :meth:`publish`."""
        return await self.queue.apublish(message, **options)

    async def apublish_many(self, messages: Iterable[object], **options: Any) -> list[str]:
        """Asynchronous version of :meth:`publish_many`."""
        return await self.queue.apublish_many(messages, **options)

    async def astats(self) -> dict[str, Any]:
        """Asynchronous version of :meth:`stats`."""
        return await self.queue.astats()

    def worker(self, **options: Any) -> Worker:
        """Return a worker. See :meth:`Queue.worker` and :meth:`RemoteQueue.worker`."""
        return self.queue.worker(**options)


def local_queue(name: str, lease_seconds: Duration, completed_retention: int | None) -> Queue:
    """Return the configured queue of this name, or create one with these arguments.

    This is safe at import time, because it doesn't import any dotted paths from the settings.
    """
    from vtrr_django.queues.queue import Queue, get_queue  # noqa: PLC0415 - unused by remote clients

    try:
        check_queue_name(name, "queue")
        setting = getattr(settings, "VTRR", {})
    except ValidationError as error:
        raise ConfigurationError(str(error)) from error
    except ImproperlyConfigured as error:
        raise ConfigurationError(
            "Django settings are not configured. Set DJANGO_SETTINGS_MODULE to use a local queue, "
            "or pass base_url to connect to vtrr_serve."
        ) from error
    if name in conf.queue_names(setting):
        return get_queue(name)
    options = {"LEASE_SECONDS": lease_seconds, "COMPLETED_RETENTION": completed_retention}
    common = {key: setting[key] for key in _INHERITED if key in setting}
    return Queue(name, conf.parse({**common, "QUEUES": {name: options}}).queues[name])


def remote_queue_class() -> type[RemoteQueue]:
    """Import ``RemoteQueue``. If httpx is missing, the ImportError says how to install it."""
    try:
        from vtrr_django.client.remote import RemoteQueue  # noqa: PLC0415
    except ModuleNotFoundError as error:
        if error.name != "httpx":
            raise
        raise ModuleNotFoundError(
            'A queue with a base_url requires httpx. Install it with "pip install httpx" (the '
            "vtrr-django[client] extra).",
            name="httpx",
        ) from error
    return RemoteQueue
