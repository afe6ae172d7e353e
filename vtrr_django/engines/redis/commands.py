"""Run a queue's scripts and commands, and translate Redis errors."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, TypeVar

from redis import exceptions as errors

from vtrr_django.domain.settings.config import PARTITION_RETENTION_SECONDS, QueueConfig
from vtrr_django.domain.settings.per_tenant import varies
from vtrr_django.domain.settings.rates import Rate
from vtrr_django.domain.values import pluralize
from vtrr_django.engines.redis.address import store_id
from vtrr_django.engines.redis.client import REDIS_ERRORS, Client, is_fake
from vtrr_django.engines.redis.codec import text
from vtrr_django.engines.redis.keys import KEYS, key_names
from vtrr_django.engines.redis.listener import RedisListener, subscribe
from vtrr_django.engines.redis.ownership import NO_OWNER, Mode, Ownership
from vtrr_django.engines.redis.routing import NotReplicated, Router
from vtrr_django.engines.redis.scripts import load
from vtrr_django.exceptions import ConfigurationError, DataRejected, StoreUnavailable, VTRRError

T = TypeVar("T")

MIN_OUTBOX_SIZE: Final = 10_000
"""The outbox holds at least this many completed jobs even if the retention is lower, because the
history needs the most recent ones to recognize repeated enqueues."""

MAX_SPARED: Final = 100
"""The most jobs per tenant that ``PARTITION_RETENTION`` adds to a full outbox."""

WAIT_MILLISECONDS: Final = 2000

_REPLICATED_SCRIPTS: Final = {
    "enqueue_one",
    "enqueue",
    "find_jobs",
    "bulk_reserve",
    "bulk_append",
    "bulk_commit",
    "bulk_abort",
}
"""Scripts whose replies decide that a job is stored. ``MIN_REPLICAS`` applies to them."""

_GUARDED_SCRIPTS: Final = {
    *("lease", "renew", "reclaim", "expire", "fail_ready", "cancel", "purge", "purge_scheduled"),
    *("stamp", "check_receipts", "read_ended", "sweep_receipts", "read_unrecorded"),
    *("find_jobs", "job_states"),
}
"""With ``RELIABLE_ENQUEUE``, these refuse to run if Redis may have lost data."""

_MAX_CLAIMS: Final = 3

_MIN_BULK_LIMIT: Final = 1024 * 1024
"""The lowest value that Redis allows for ``proto-max-bulk-len``."""

_TOO_FEW_REPLICAS: Final = "The Redis master has fewer replicas than min-replicas-to-write."

_NO_SCRIPTS: Final = re.compile(r"unknown command .(eval|script)", re.IGNORECASE)

Command = tuple[Any, ...]


class Unverified(StoreUnavailable):
    """A script did nothing, because Redis must first be compared with the database."""


class Unclaimed(StoreUnavailable):
    """A script did nothing, because the queue has lost or changed its owner."""


class Rebuilding(StoreUnavailable):
    """A lease did nothing, because jobs are being restored from the database."""


class Commands:
    """Runs one queue's scripts and commands.

    Replies are bytes even if the client decodes responses, because not all values are text.
    The methods raise StoreUnavailable if Redis fails, QueueTaken if another site owns the queue,
    DataRejected if a value is too large for Redis, and ConfigurationError if one of the queue's
    keys has the wrong type.
    """

    def __init__(
        self, queue: str, config: QueueConfig, client: Client | None = None, mode: Mode = "claim"
    ) -> None:
        self.queue = queue
        self._router = Router(queue, config.options, client, config.paths)
        self.keys = key_names(queue, hash_tag=self._router.hash_tag)
        self.store_id = store_id(self.client, config.options, hash_tag=self._router.hash_tag)
        self.rules = f"{_rules(config)} {self.store_id}"
        self.on_unverified: Callable[[], object] = lambda: None
        self.has_failed = False  # Set by any outage. The caller clears it.
        self.is_guarded = config.reliable_enqueue
        self.memory_advice: Callable[[], str] = lambda: ""
        self._min_replicas = config.options.get("MIN_REPLICAS", 0)
        self._scripts: dict[tuple[str, bool, str], tuple[Command, Command]] = {}
        self._verified = False
        self.ownership: Ownership | None = None
        if not is_fake(self.client):  # No other site can reach that.
            claim = partial(self._run_script, "claim", False, NO_OWNER)
            self.ownership = Ownership(queue, config, self.store_id, claim, mode)

    @property
    def client(self) -> Client | None:
        return self._router.client

    @property
    def has_hash_tag(self) -> bool:
        return self._router.hash_tag

    def run(self, name: str, *args: Any) -> Any:
        try:
            return self.run_once(name, *args)
        except Unverified:
            self.on_unverified()
        return self.run_once(name, *args)

    def run_once(self, name: str, *args: Any, guarded: bool = True) -> Any:
        """Like :meth:`run`, but raise Unverified. Only a script that reads may skip its guard."""
        return self._as_owner(lambda token: self._run_script(name, guarded, token, *args))

    def _run_script(self, name: str, guarded: bool, token: str, *args: Any) -> Any:
        by_digest, by_source = self._script(name, guarded, token)
        send = self._send_and_wait if self._is_replicated(name) else _send

        def operation(node: Any) -> Any:
            try:
                return send(node, *by_digest, *args)
            except errors.NoScriptError:
                return send(node, *by_source, *args)

        return self._execute(operation, [args])

    def run_together(self, commands: Sequence[Command], name: str, *args: Any) -> Any:
        """Run commands and then a script in one transaction. Return the script's reply."""
        return self._as_owner(lambda token: self._run_together(commands, name, token, *args))

    def _run_together(self, commands: Sequence[Command], name: str, token: str, *args: Any) -> Any:
        # NOSCRIPT would not undo the earlier commands, so always send the source.
        commands = [*commands, (*self._script(name, True, token)[1], *args)]
        send = partial(_send_many, commands=commands, transaction=True)
        return self._execute(send, commands)[-1]

    def read(self, *commands: Command) -> list[Any]:
        def send(token: str) -> list[Any]:
            checked = [*commands, ("HGET", self.keys["owner"], "token")]
            *replies, current = self._execute(lambda node: _send_many(node, checked))
            if text(current or NO_OWNER) != token:
                raise self._unclaimed()
            return list(replies)

        return self._as_owner(send)

    def call(self, *command: Any) -> Any:
        return self._as_owner(lambda token: self._execute(lambda node: _send(node, *command)))

    def take_over(self, *, delete: bool) -> None:
        """Make this site the queue's owner. With ``delete``, first delete all of its keys."""
        if self.ownership is not None:
            before = [("DEL", *self.keys.values())] if delete else []
            self.ownership.take(partial(self._run_together, before, "claim", NO_OWNER))

    def _as_owner(self, send: Callable[[str], T]) -> T:
        """Call ``send`` with the owner's token, and again with a new one if that is outdated."""
        if self.ownership is None:
            return send(NO_OWNER)
        for _ in range(_MAX_CLAIMS):
            try:
                return send(self.ownership.token())
            except Unclaimed:
                self.ownership.forget()
                self._scripts.clear()
        raise self._unclaimed()

    def _unclaimed(self) -> Unclaimed:
        return Unclaimed(f"Redis keeps losing data of queue {self.queue!r}.")

    def subscribe(self, channels: Mapping[str, str]) -> RedisListener | None:
        listener: RedisListener | None = self._execute(lambda node: subscribe(node, channels))
        return listener

    def replication_problem(self) -> str:
        info = self._execute(lambda node: server_info(node, "replication"))
        return missing_replicas(info, self._min_replicas)

    def memory_use(self) -> float:
        def measure(node: Any) -> float:
            try:
                node.set(self._router.absent_key, "", xx=True)  # This never stores anything.
            except errors.ResponseError as error:
                if _is_out_of_memory(error):  # Other checks report other reasons.
                    return 1.0
            info = server_info(node, "memory")
            used = info.get("used_memory", 0) - info.get("mem_not_counted_for_evict", 0)
            return min(0.99, used / info["maxmemory"]) if info.get("maxmemory") else 0.0

        return float(self._execute(measure))

    def evicts_keys(self) -> bool:
        info = self._execute(lambda node: server_info(node, "memory"))
        policy = str(info.get("maxmemory_policy", ""))
        if not policy.startswith("volatile"):
            return policy.startswith("allkeys")
        databases = self._execute(lambda node: server_info(node, "keyspace")).values()
        return any(one["expires"] for one in databases)

    def _is_replicated(self, name: str) -> bool:
        return bool(self._min_replicas) and name in _REPLICATED_SCRIPTS

    def _script(self, name: str, guarded: bool, token: str) -> tuple[Command, Command]:
        """Return the start of a script's EVALSHA and EVAL commands."""
        if (found := self._scripts.get((name, guarded, token))) is None:
            has_guard = guarded and self.is_guarded and name in _GUARDED_SCRIPTS
            script = load(name, replicated=self._is_replicated(name), guarded=has_guard)
            keys = [self.keys[key] for key in script.keys]
            if self._router.hash_tag:
                # While a slot is moving, a script that empties a key fails when it uses that key
                # again, and is left half done. With a missing key, Redis doesn't start it.
                keys.append(self._router.absent_key)
            rest = (len(keys), *keys, f"{token} {self.rules}")
            found = ("EVALSHA", script.digest, *rest), ("EVAL", script.source, *rest)
            self._scripts[name, guarded, token] = found
        return found

    def _send_and_wait(self, node: Any, *command: Any) -> Any:
        # A pipeline keeps both commands on one connection, even if the client reconnects.
        wait = ("WAIT", self._min_replicas, WAIT_MILLISECONDS)
        reply, replicas = _send_many(node, [command, wait])
        if replicas < self._min_replicas:
            raise NotReplicated(
                f"MIN_REPLICAS is {self._min_replicas}, but {replicas} confirmed the enqueue in "
                "time. The jobs may still run. Use msg_id to retry without creating duplicates."
            )
        return reply

    def _execute(
        self, operation: Callable[[Any], Any], sent: Sequence[Command] = (), *, verify: bool = True
    ) -> Any:
        if verify and not self._verified:
            self._verify()
        try:
            return self._router.run(operation)
        except REDIS_ERRORS as error:
            size = max((_size(value) for command in sent for value in command), default=0)
            if self._is_too_large(size, error):
                raise DataRejected(
                    f"Storing it takes {size:,} bytes, which exceeds Redis's proto-max-bulk-len. "
                    "Store large data elsewhere, or raise that limit."
                ) from error
            raise self._translate_error(error) from error

    def _is_too_large(self, size: int, error: Exception) -> bool:
        """Return whether a command failed because it had a value of ``size`` bytes.

        Redis closes the connection, so its error is often lost. Providers disable CONFIG, but
        GETBIT applies the same limit to its offset.
        """
        if size <= _MIN_BULK_LIMIT:
            return False
        if not isinstance(error, errors.ConnectionError):
            return "invalid bulk length" in str(error)
        try:
            self._router.run(lambda node: node.getbit(self._router.absent_key, 8 * size - 1))
        except REDIS_ERRORS as reply:
            return "out of range" in str(reply)
        return False

    def _verify(self) -> None:
        """Check the types of all keys. A type error inside a script would leave it half done."""
        commands = [("TYPE", self.keys[key]) for key in KEYS]
        types = self._execute(lambda node: _send_many(node, commands), verify=False)
        for (key, kind), found in zip(KEYS.items(), map(text, types), strict=True):
            if found not in (kind, "none"):
                raise ConfigurationError(
                    f"Queue {self.queue!r} needs the Redis key {self.keys[key]!r} for a {kind}, "
                    f"but the key already holds a {found}. Rename the queue or give it its own "
                    "Redis database."
                )
        self._verified = True

    def _translate_error(self, error: Exception) -> VTRRError:
        if str(error) == "UNVERIFIED":
            return Unverified(f"Redis has restarted or lost data of queue {self.queue!r}.")
        if str(error) == "UNCLAIMED":
            return self._unclaimed()
        if str(error) == "REBUILDING":
            return Rebuilding(f"The jobs of queue {self.queue!r} are being restored to Redis.")
        self.has_failed = True
        if "WRONGTYPE" in str(error):  # A key changed after the first check.
            try:
                self._verify()
            except ConfigurationError as found:
                return found
        if _is_out_of_memory(error):
            advice = self.memory_advice() or (
                "Waiting jobs will still run. Increase maxmemory or wait for them to finish."
            )
            return StoreUnavailable(
                f"Redis is out of memory and rejected a write for queue {self.queue!r}. Nothing "
                f"was stored. {advice} Error: {error}"
            )
        reason = explain(error, self.client)
        return StoreUnavailable(f"Redis is unavailable for queue {self.queue!r}: {reason}")


def explain(error: Exception, client: Client | None) -> str:
    """Return an error's message, reworded if Redis's own doesn't name the cause."""
    # redis-py 5 has no class for MOVED outside its cluster client.
    if isinstance(error, errors.AskError | errors.TryAgainError) or str(error).startswith("MOVED "):
        return (
            f"Its cluster slot is moving, or is on a node that can't be reached ({error}). To find "
            "other nodes, the client must be allowed to run CLUSTER SLOTS and COMMAND."
        )
    if isinstance(error, errors.NoPermissionError) or "unknown command" in str(error):
        return _explain_rejection(error, client)
    if "NOREPLICAS" in str(error):
        return f"{_TOO_FEW_REPLICAS} This is normal during a failover."
    if "SELECT is not allowed" in str(error):
        return "A cluster has only database 0. Remove the database number from the URL."
    if "DB index is out of range" in str(error):  # Valkey 9 also replies this in a cluster.
        return "The URL's database number is too high. In a cluster, use only database 0."
    return str(error)


def _explain_rejection(error: Exception, client: Client | None) -> str:
    reason = str(error).partition(", with args")[0]  # They can include a job's arguments.
    if is_fake(client) and _NO_SCRIPTS.search(reason):
        return 'fakeredis needs an extra to run Lua scripts. Run: pip install "fakeredis[lua]"'
    return (
        f"The server rejected a command that the queue needs ({reason}). Check the user's ACL, "
        "and that the command is not renamed or disabled."
    )


def missing_replicas(info: dict[str, Any], required: int) -> str:
    """Describe a lack of replicas in the output of INFO, or return ""."""
    connected = info.get("connected_slaves", required)
    if connected < required:
        return f"MIN_REPLICAS is {required}, but Redis has {pluralize(connected, 'replica')}."
    return _TOO_FEW_REPLICAS if info.get("min_slaves_good_slaves") == 0 else ""


def server_info(node: Any, *sections: str) -> dict[str, Any]:
    """Return the output of INFO, which is empty if the command is renamed or denied."""
    try:
        return dict(node.info(*sections))
    except errors.ResponseError:
        return {}


def _is_out_of_memory(error: Exception) -> bool:
    return isinstance(error, errors.OutOfMemoryError) or "OOM command not allowed" in str(error)


def _size(value: object) -> int:
    return len(value if isinstance(value, bytes) else str(value).encode())


def _send(node: Any, *command: Any) -> Any:
    return node.execute_command(*command, NEVER_DECODE=True)


def _send_many(node: Any, commands: Sequence[Command], *, transaction: bool = False) -> Any:
    pipeline = node.pipeline(transaction=transaction)
    for command in commands:
        _send(pipeline, *command)
    # redis-py's own error would quote the command, which can include a job's arguments.
    replies = pipeline.execute(raise_on_error=False)
    for reply in replies:
        if isinstance(reply, Exception):
            raise reply
    return replies


def _rules(config: QueueConfig) -> str:
    """Encode the queue's settings as the first argument of every Lua script."""
    outbox_size = config.completed_retention and max(config.completed_retention, MIN_OUTBOX_SIZE)
    measured = int(config.cost == "runtime")
    limit = "?" if varies(config.partition_limit) else config.partition_limit
    rate: object = "?" if varies(config.partition_rate) else None
    if isinstance(config.partition_rate, Rate):
        rate = f"{config.partition_rate.interval},{config.partition_rate.burst}"
    spared = None
    if config.spared_completed:
        spared = f"{min(config.spared_completed, MAX_SPARED)},{PARTITION_RETENTION_SECONDS}"
    rules = (limit, config.partition_cap, measured, config.max_timeouts, outbox_size, rate, spared)
    return " ".join("-" if rule is None else str(rule) for rule in (*rules, config.limit))
