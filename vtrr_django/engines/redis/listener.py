"""Subscribe to the messages that scripts publish when an empty queue gets a job."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack, closing
from typing import Any

import redis

from vtrr_django.domain.passwords import remove_passwords
from vtrr_django.engines.redis.codec import text
from vtrr_django.engines.redis.timeouts import SOCKET_TIMEOUT


class RedisListener:
    """A pub/sub subscription for new jobs. ``channels`` maps channel names to queue names."""

    interval = 60.0
    throttled = False

    def __init__(self, pubsub: Any, channels: Mapping[str, str]) -> None:
        self._pubsub = pubsub
        self._channels = channels
        self._socket = pubsub.connection._sock  # redis-py has no public way to get it.

    def fileno(self) -> int:
        return int(self._socket.fileno())

    def read(self) -> set[str]:
        messages = iter(self._pubsub.get_message, None)
        try:
            names = {self._channels[text(message["channel"])] for message in messages}
        except redis.RedisError as error:
            remove_passwords(error)
            raise
        if self._pubsub.connection._sock is not self._socket:  # The client retries by itself.
            raise redis.ConnectionError("The connection was closed.")
        return names

    def close(self) -> None:
        self._pubsub.close()


def subscribe(node: redis.Redis, channels: Mapping[str, str]) -> RedisListener | None:
    """Subscribe on a new connection. Return None if an ACL or a proxy doesn't allow it."""
    shared = node.connection_pool  # It may be too small to give up a connection.
    pool = redis.ConnectionPool(shared.connection_class, **shared.connection_kwargs)
    with ExitStack() as stack:
        pubsub: Any = stack.enter_context(closing(redis.Redis(connection_pool=pool).pubsub()))
        pubsub.subscribe(*channels)
        try:
            pubsub.get_message(timeout=SOCKET_TIMEOUT)
        except redis.ResponseError:
            return None
        stack.pop_all()
    return RedisListener(pubsub, channels)
