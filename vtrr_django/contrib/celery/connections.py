"""Our own connections to the broker. They have timeouts, and the app's pools don't change."""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Any, Final

import kombu

from vtrr_django.contrib.celery.addresses import check_addresses
from vtrr_django.contrib.celery.hangs import BrokerHung, is_enqueuing, raise_if_hung
from vtrr_django.contrib.celery.internals import separate_sqs_clients
from vtrr_django.exceptions import ConfigurationError

TIMEOUT: Final = 3.0

_TIMEOUT_OPTIONS: Final = {
    "redis": ("socket_timeout", "socket_connect_timeout"),
    "amqp": ("read_timeout", "write_timeout"),
}

_SQS_CONFIG: Final = {"connect_timeout": 2, "read_timeout": 2, "retries": {"max_attempts": 1}}
"""boto3 would wait for a minute, five times. One retry remains, for SQS's occasional errors."""

_ATTRIBUTE: Final = "_vtrr_pool"


def new_connection(app: Any) -> Any:
    """Return an unopened connection. The project's own timeouts take precedence."""
    connection = app.connection_for_write()
    driver = connection.transport.driver_type
    options = dict(connection.transport_options)
    options |= {name: options.get(name) or TIMEOUT for name in _TIMEOUT_OPTIONS.get(driver, ())}
    if driver == "redis":
        _check_redis_py()
        if "master_name" in options:
            options["sentinel_kwargs"] = _sentinel_options(options)
    elif driver == "sqs":
        options["client-config"] = _SQS_CONFIG | (options.get("client-config") or {})
        separate_sqs_clients(connection)
    connection.transport_options = options
    connection.connect_timeout = connection.connect_timeout or TIMEOUT
    return connection


def _check_redis_py() -> None:
    import redis  # noqa: PLC0415 - other brokers don't need it

    if kombu.VERSION[:2] >= (5, 7) and redis.VERSION[:2] < (6, 1):
        raise ConfigurationError(
            f"Celery's kombu {kombu.__version__} cannot use a Redis broker with redis-py "
            f"{redis.__version__}. Run \"pip install 'redis>=6.1'\", or use Celery 5.6 or older."
        )


def _sentinel_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Give Sentinels the master's timeouts, as redis-py only does if they have no password."""
    from redis.backoff import NoBackoff  # noqa: PLC0415 - other brokers don't need it
    from redis.retry import Retry  # noqa: PLC0415

    inherited = {name: value for name, value in options.items() if name.startswith("socket_")}
    given = (options.get("sentinel_kwargs") or {}).items()
    own = {name: value for name, value in given if value is not None}
    return {"retry": Retry(NoBackoff(), 0)} | inherited | own


class Pool:
    """One process's connections for one app, up to its ``broker_pool_limit``.

    kombu's pools are shared with the app, and a forked process would shut down their sockets.
    """

    def __init__(self, settings: object, limit: int | None) -> None:
        self.settings = settings
        self._pid = os.getpid()
        self._idle: list[Any] = []
        self._slots = threading.Semaphore(limit) if limit else None

    @contextmanager
    def acquire(self, app: Any) -> Iterator[Any]:
        """Borrow a connection, which may not be open yet."""
        if self._slots is None:
            yield from _use_once(new_connection(app))
            return
        if not self._slots.acquire(timeout=TIMEOUT if is_enqueuing() else None):
            raise BrokerHung("all connections of broker_pool_limit are busy")
        with ExitStack() as stack:
            stack.callback(self._slots.release)
            try:
                connection = self._idle.pop()
            except IndexError:
                connection = new_connection(app)
            stack.callback(self._idle.append, connection)
            yield connection

    def close(self) -> None:
        """Close the idle connections without waiting for the broker."""
        while self._idle and self._pid == os.getpid():
            self._idle.pop().collect()


def _use_once(connection: Any) -> Iterator[Any]:
    try:
        yield connection
        connection.default_channel.close()  # release() would hide a timeout, and wait again.
        connection.release()
    except Exception as error:
        connection.collect()
        raise_if_hung(error)
        raise


def get_pool(app: Any) -> Pool:
    """Return the app's pool. A fork or a change of the broker's URL replaces it."""
    settings = os.getpid(), app.conf.broker_write_url
    pool: Pool | None = vars(app).get(_ATTRIBUTE)
    if pool is None or pool.settings != settings:
        check_addresses(app)
        if pool is not None:
            pool.close()
        pool = vars(app)[_ATTRIBUTE] = Pool(settings, app.conf.broker_pool_limit)
        weakref.finalize(app, pool.close).atexit = False
    return pool


def limit_green_socket(connection: Any) -> None:
    """Apply RabbitMQ's timeout in Python too, because gevent's sockets ignore the kernel's."""
    if connection.transport.driver_name == "py-amqp":
        connection.connection.sock.settimeout(connection.transport_options["read_timeout"])
