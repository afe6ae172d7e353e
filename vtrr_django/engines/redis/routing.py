"""Send a queue's commands to the server that currently stores it."""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

import redis
from redis import exceptions as errors

from vtrr_django.domain.passwords import remove_passwords
from vtrr_django.engines.redis import client as clients
from vtrr_django.engines.redis.client import REDIS_ERRORS, Client
from vtrr_django.engines.redis.keys import key_prefix
from vtrr_django.exceptions import ConfigurationError

T = TypeVar("T")

logger = logging.getLogger("vtrr_django")

RETRY_SECONDS: Final = 5.0
"""How long a command waits for a cluster slot to finish moving, or for a free connection."""

_LOCATION_SECONDS: Final = 1.0
"""How long the location of a cluster slot is used before it is checked again."""


class Router:
    """The connection to one queue's server.

    A cluster client only locates the queue's node. Commands go directly to it, because that client
    would repeat them after a lost reply, and can't send ``WAIT`` on a write's connection.

    ``client`` is None if a cluster client could not connect. ``hash_tag`` is whether the keys share
    a cluster slot, and ``absent_key`` is a key with the queue's prefix that never exists.
    """

    def __init__(
        self,
        queue: str,
        options: Mapping[str, Any],
        client: Client | None = None,
        paths: Mapping[str, str] | None = None,
    ):
        self._queue = queue
        self._options = options
        self.client: Client | None
        try:
            self.client = (
                clients.adopt(client) if client else clients.connect(options, queue, paths)
            )
        except REDIS_ERRORS:
            # Only cluster clients connect when they are created. The first command tries again.
            self.client = None
        is_cluster = self.client is None or isinstance(self.client, redis.RedisCluster)
        self.hash_tag = is_cluster or bool(options.get("HASH_TAG"))
        self.absent_key = f"{key_prefix(queue, hash_tag=self.hash_tag)}:absent"
        self._cluster: redis.RedisCluster | None = None
        self._node: redis.Redis | None = None
        self._located_at = 0.0
        self._locks: dict[int, threading.Lock] = {}  # By process id, to be safe after a fork.

    def run(self, operation: Callable[[redis.Redis], T]) -> T:
        """Call ``operation`` with the queue's server. Repeat it only if it had no effect."""
        deadline, delay = time.monotonic() + RETRY_SECONDS, 0.005
        while True:
            try:
                return self._attempt(operation)
            except REDIS_ERRORS as error:
                remove_passwords(error)
                if _is_redirect(error) and not self.hash_tag:
                    raise missing_hash_tag(self._queue) from error
                pool_is_full = "Too many connections" in str(error)
                if not (_is_redirect(error) or pool_is_full) or time.monotonic() > deadline:
                    raise
            time.sleep(delay)
            delay = min(2 * delay, 0.1)

    def _attempt(self, operation: Callable[[redis.Redis], T]) -> T:
        node = self._node
        if node is None or (
            self._cluster is not None and time.monotonic() > self._located_at + _LOCATION_SECONDS
        ):
            node = self._locate()
            clients.detect_closed_connections(node)
            self._node, self._located_at = node, time.monotonic()
        try:
            return operation(node)
        except REDIS_ERRORS as error:
            self._node = None
            # After a protocol error, such as a value that is too large, the server closes the
            # connection. The next command could otherwise use it before that is noticed.
            if _may_be_old_master(error) or "Protocol error" in str(error):
                clients.close_idle_connections(node)
            raise

    def _locate(self) -> redis.Redis:
        client = self.client = self.client or clients.connect(self._options, self._queue)
        if isinstance(client, redis.RedisCluster):
            return self._find_node(self._cluster) if self._cluster else self._join_cluster(client)
        if self._cluster is not None:
            try:
                return self._find_node(self._cluster)
            except REDIS_ERRORS:
                # All nodes may have new addresses, so start again from the configured one.
                self._cluster = clients.connect_cluster(client)
                return self._find_node(self._cluster)
        if not (self.hash_tag and clients.is_cluster_node(client)):
            return client
        try:
            return self._join_cluster(client)
        except REDIS_ERRORS as error:
            remove_passwords(error)
            # Behind NAT, the configured node may be the only one that can be reached.
            logger.warning(
                "Queue %r is using only its configured Redis node, because the rest of the "
                "cluster is unavailable: %s",
                self._queue,
                error,
            )
            return client

    def _join_cluster(self, client: Client) -> redis.Redis:
        # A cluster client is slow to create, so other threads wait for the first one.
        lock = self._locks.setdefault(os.getpid(), threading.Lock())
        locked = lock.acquire(timeout=RETRY_SECONDS)
        try:
            cluster = self._cluster or clients.connect_cluster(client)
            node = self._find_node(cluster)
            self._cluster = cluster
            return node
        finally:
            if locked:
                lock.release()

    def _find_node(self, cluster: Any) -> redis.Redis:
        # An empty script makes the client follow redirects and update its map of slots.
        try:
            cluster.eval("return 1", 1, self.absent_key)
        except (errors.ConnectionError, errors.TimeoutError):
            cluster.eval("return 1", 1, self.absent_key)  # The error refreshed the map.
        node: redis.Redis = cluster.get_redis_connection(cluster.get_node_from_key(self.absent_key))
        return node


class NotReplicated(errors.RedisError):
    """Too few replicas confirmed a write."""


def missing_hash_tag(queue: str) -> ConfigurationError:
    """Return the error for a queue whose keys are spread over a cluster."""
    return ConfigurationError(
        f"Queue {queue!r} is connected to a Redis Cluster node. Set its HASH_TAG to True, or use a "
        "RedisCluster client."
    )


def _is_redirect(error: Exception) -> bool:
    """Return whether a cluster node rejected a command because it doesn't have all of its keys."""
    # MovedError is a subclass of AskError. In redis-py 5, only cluster clients use these classes.
    kinds = (errors.AskError, errors.TryAgainError, errors.ClusterCrossSlotError)
    return isinstance(error, kinds) or str(error).startswith(("MOVED ", "CROSSSLOT "))


def _may_be_old_master(error: Exception) -> bool:
    """Return whether the error suggests a failover, so that reconnecting may find the master."""
    # Redis 6.2 wraps errors from scripts, so their class doesn't identify them.
    messages = ("read only replica", "NOREPLICAS", "Link with MASTER is down")
    return isinstance(error, NotReplicated) or any(text in str(error) for text in messages)
