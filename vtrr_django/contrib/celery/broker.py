"""The format of our Celery messages, and queries to the broker."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from datetime import UTC, datetime
from typing import Any, Final

from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu.exceptions import ChannelError
from kombu.transport import virtual

from vtrr_django.contrib.celery.addresses import check_addresses
from vtrr_django.contrib.celery.connections import get_pool, limit_green_socket
from vtrr_django.contrib.celery.hangs import BrokerHung, raise_if_hung
from vtrr_django.contrib.celery.internals import is_redis_channel, priority_list
from vtrr_django.domain.passwords import remove_passwords

logger = logging.getLogger("vtrr_django.celery")

KIND: Final = "vtrr_kind"
"""The header that distinguishes a trigger from a call without arguments."""

TRIGGER: Final = "trigger"
CALL: Final = "call"

WAKEUP: Final = "vtrr_wakeup"
"""The header of a trigger for jobs that a rate limit held back. It identifies the trigger."""

CRASHED: Final = "vtrr_crashed"
"""The header of a trigger that follows a crash. It has the prefix of the lost leases' tokens."""

KILL: Final = "vtrr_kill"
"""The remote control command that kills the pool process of a job that was forced to stop."""

UNRECORDED: Final = 1
"""The ``WAKEUP`` header of a trigger that is not recorded in the database."""

VTRR_QUEUE_START: Final = "is_start"
"""The keyword argument of some of vtrr-queue's triggers."""

RETRIED: Final = "vtrr_job"
"""The keyword argument with a job that keeps its lease while it waits for a retry."""

VTRR_QUEUE_RETRIED: Final = "task_payload"
"""The keyword argument of a retry from vtrr-queue 0.1. It holds the only copy of the job."""

RETRY_POLICY: Final[Mapping[str, Any]] = {
    "max_retries": 2,
    "interval_start": 0,
    "interval_step": 0.2,
    "interval_max": 0.4,
    "errback": raise_if_hung,
}
"""With this policy, an unavailable broker delays a web request by about half a second."""

DEFAULT_VISIBILITY_TIMEOUT: Final = 3600.0
"""This is kombu's default for Redis. It is also assumed for unknown brokers."""

_VISIBILITY_OPTIONS: Final = ("visibility_timeout", "peek_lock_seconds")
"""Azure Service Bus uses the second name."""

RECLAIM_PRIORITY: Final = 9
"""The lowest priority on Redis, which keeps reclaim messages in a separate list."""

MAX_EXAMINED: Final = 200
"""How many of that list's messages are checked for expiry. Several queues can share it."""


@contextmanager
def acquire_producer(app: Any) -> Iterator[Any]:
    """Borrow a connected producer with timeouts, for messages that may be lost."""
    with get_pool(app).acquire(app) as connection, _connected(connection):
        limit_green_socket(connection)
        yield app.amqp.Producer(connection)


@contextmanager
def acquire_app_producer(app: Any) -> Iterator[Any]:
    """Borrow a connected producer from the app's pool, for the project's own messages.

    A timeout closes a connection, which could lose the messages that RabbitMQ hasn't read yet.
    """
    check_addresses(app)
    with app.producer_pool.acquire(block=True) as producer, _connected(producer.connection):
        yield producer


@contextmanager
def _connected(connection: Any) -> Iterator[None]:
    try:
        if not connection.connected:
            # Accessing the channel first would retry forever.
            connection.ensure_connection(**RETRY_POLICY)
        yield
    except BrokerHung:
        connection.collect()  # Its next user must not wait for it again.
        raise
    except Exception as error:
        remove_passwords(error)
        raise


def count_triggers(producer: Any, app: Any, celery_queue: str) -> int:
    """Count the triggers in the broker, excluding those that workers have prefetched."""
    channel = producer.channel
    if not is_redis_channel(channel):
        return _count_by_declaring(producer, celery_queue)
    return count_messages(channel, _trigger_lists(channel, app, celery_queue))


def count_messages(channel: Any, lists: Sequence[str]) -> int:
    """Return the total length of some of a Redis broker's lists."""
    return sum(_execute(channel, "LLEN", lists))


def _trigger_lists(channel: Any, app: Any, celery_queue: str) -> list[str]:
    """Return the Redis lists that can hold triggers.

    The list of reclaim messages is excluded, because they wait there until no trigger is left.
    """
    lists = dict.fromkeys(
        priority_list(channel, celery_queue, step) for step in channel.priority_steps
    )
    reclaims = priority_list(channel, celery_queue, RECLAIM_PRIORITY)
    if reclaims != priority_list(channel, celery_queue, app.conf.task_default_priority or 0):
        lists.pop(reclaims, None)
    return list(lists)


def delete_expired(channel: Any, task_name: str, options: Mapping[str, Any]) -> None:
    """Delete a task's expired messages from the Redis list to which these options send one."""
    if not is_redis_channel(channel):
        return
    celery_queue = getattr(options["queue"], "name", options["queue"])
    keys = [priority_list(channel, celery_queue, options.get("priority") or 0)]
    [newest] = _execute(channel, "LRANGE", keys, "0", str(MAX_EXAMINED - 1))
    for message in newest:
        headers = json.loads(message).get("headers") or {}
        if headers.get("task") == task_name and _has_expired(headers):
            _execute(channel, "LREM", keys, "1", message)


def _has_expired(headers: Mapping[str, Any]) -> bool:
    expires = headers.get("expires")
    return bool(expires) and maybe_make_aware(maybe_iso8601(expires)) < datetime.now(UTC)


def _execute(channel: Any, command: str, keys: Sequence[str], *args: str) -> list[Any]:
    """Run a Redis command for each key, in one round trip, and return the replies.

    This borrows a raw connection. Creating a client, as kombu does, is slower than a command.
    """
    pool, prefix = channel.pool, getattr(channel, "global_keyprefix", "")
    try:
        connection = pool.get_connection()
    except TypeError:  # redis-py requires a command name before 5.3, and deprecates it later.
        connection = pool.get_connection(command)
    try:
        commands = [(command, f"{prefix}{key}", *args) for key in keys]
        connection.send_packed_command(connection.pack_commands(commands))
        return [connection.read_response() for _ in keys]
    except BaseException:
        connection.disconnect()  # A reply may still arrive.
        raise
    finally:
        pool.release(connection)


def _count_by_declaring(producer: Any, celery_queue: str) -> int:
    # RabbitMQ closes the channel if the queue does not exist. On SQS, each has a new boto3 client.
    connection, shared = producer.connection, producer.channel
    is_virtual = isinstance(shared, virtual.Channel)
    with nullcontext(shared) if is_virtual else connection.channel() as channel:
        try:
            return int(channel.queue_declare(celery_queue, passive=True).message_count)
        except ChannelError:
            return 0
        except connection.channel_errors:
            return 0


def visibility_timeout(app: Any) -> float | None:
    """Return the seconds until the broker redelivers an unacknowledged message, or None.

    This does not connect to the broker.
    """
    with app.connection_for_write() as connection:
        transport, options = connection.transport, connection.transport_options
        if transport.driver_type in {"amqp", "memory"}:
            return None
        channel = getattr(transport, "Channel", None)
    for option in _VISIBILITY_OPTIONS:
        # Some transports define the option as a property and keep its default separately.
        for name in (f"default_{option}", option):
            default = getattr(channel, name, None)
            if isinstance(default, (int, float)):
                return float(options.get(option) or default)
    return float(options.get("visibility_timeout") or DEFAULT_VISIBILITY_TIMEOUT)
