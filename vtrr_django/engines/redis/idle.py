"""Check many queues for work in one round trip."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.engines.redis.commands import Command, Commands

_UNFINISHED = ("queue", "line", "backlog", "staged", "lease_marks")
"""A lease or a reclaim has work to do if any of these keys exists."""

_OUTBOX = ("outbox_completed", "outbox_results", "outbox_failed")


def idle_queues(queues: Sequence[Commands]) -> set[str]:
    """Return the queues that have no ready job, no due job and no expired lease."""
    if not (queues := _on_one_server(queues)):
        return set()
    seconds, microseconds = queues[0].call("TIME")
    first_due = "-inf", seconds + microseconds / SECOND, "LIMIT", 0, 1
    return _without_results(
        queues,
        lambda keys: [
            ("EXISTS", *(keys[name] for name in _UNFINISHED)),
            ("ZRANGEBYSCORE", keys["scheduled"], *first_due),
            ("ZRANGEBYSCORE", keys["inflight"], *first_due),
        ],
    )


def archived_queues(queues: Sequence[Commands]) -> set[str]:
    """Return the queues whose outbox is empty."""
    if not (queues := _on_one_server(queues)):
        return set()
    return _without_results(
        queues, lambda keys: [("ZCARD", keys["ended"]), *(("XLEN", keys[name]) for name in _OUTBOX)]
    )


def intact_and_empty(queues: Sequence[Commands]) -> set[str]:
    """Return the verified queues that have nothing but the marker of ``intact.lua``."""
    if not (queues := _on_one_server(queues)):
        return set()
    commands: list[Command] = []
    for keys in (one.keys for one in queues):
        commands += [("HLEN", keys["meta"]), ("HLEN", keys["receipts"]), ("EXISTS", keys["fences"])]
        commands += [("HEXISTS", keys["state"], name) for name in ("record", "stage")]
    replies = chunked(list(map(int, queues[0].read(*commands))), 5)
    return {one.queue for one, own in zip(queues, replies, strict=True) if own == [1, 1, 0, 1, 0]}


def queues_without_held(queues: Sequence[Commands]) -> set[str]:
    """Return the queues in which no job waits for a lock."""
    if not (queues := _on_one_server(queues)):
        return set()
    return _without_results(queues, lambda keys: [("EXISTS", keys["held"])])


def _on_one_server(queues: Sequence[Commands]) -> Sequence[Commands]:
    """Return queues that certainly share a server. In a cluster, each may have its own."""
    if len(queues) == 1:
        return queues
    return [one for one in queues if one.store_id == queues[0].store_id and not one.has_hash_tag]


def _without_results(
    queues: Sequence[Commands], commands_for: Callable[[Mapping[str, str]], list[Command]]
) -> set[str]:
    replies = queues[0].read(*(command for one in queues for command in commands_for(one.keys)))
    by_queue = chunked(replies, len(replies) // len(queues))
    return {one.queue for one, own in zip(queues, by_queue, strict=True) if not any(own)}
