"""The names and types of a queue's Redis keys. Scripts never build key names."""

from __future__ import annotations

from typing import Final

KEYS: Final = {
    # Operators read these with redis-cli: names and types are a public contract.
    "queue": "zset",
    "current_virtual_time": "string",
    "partition_virtual_time": "hash",
    "task": "hash",
    "meta": "hash",
    "inflight": "zset",
    "inflight_task": "hash",
    "lease": "hash",
    "timeouts": "hash",
    # The rest of the state.
    "line": "zset",
    "backlog": "zset",
    "waiting": "zset",
    "scheduled": "zset",
    "due": "zset",
    "due_groups": "zset",
    "held": "hash",
    "partition": "hash",
    "round": "zset",
    "settings": "hash",
    "limits": "hash",
    "blocked": "zset",
    "details": "hash",
    "lease_info": "hash",
    "lease_marks": "hash",
    "prefetched": "hash",
    "load": "zset",
    "load_member": "hash",
    "attempts": "hash",
    "average": "hash",
    "state": "hash",
    "msg_id": "hash",
    "finished": "zset",
    "staged": "hash",
    "outbox_completed": "stream",
    "outbox_failed": "stream",
    "outbox_results": "stream",
    "outbox_spared": "hash",
    "addresses": "hash",
    "owner": "hash",
    "receipts": "hash",
    "ended": "zset",
    "fences": "zset",
    "old_task": "hash",
    "old_meta": "hash",
    "old_details": "hash",
    "old_scheduled": "zset",
    "old_receipts": "hash",
}


def key_prefix(queue: str, *, hash_tag: bool) -> str:
    """Return the prefix of a queue's keys. Redis Cluster keeps a hash tag's keys in one slot."""
    return f"vtrr:{{{queue}}}" if hash_tag else f"vtrr:{queue}"


def key_names(queue: str, *, hash_tag: bool) -> dict[str, str]:
    """Return the full name of each key of one queue."""
    return {key: f"{key_prefix(queue, hash_tag=hash_tag)}:{key}" for key in KEYS}
