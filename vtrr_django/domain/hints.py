"""Suggest what an unknown setting, option or key was meant to be.

Similar spelling doesn't imply similar meaning: ``RATE_LIMIT`` looks like ``TIME_LIMIT``, which
would accept the same number. So only misspellings and known synonyms get a suggestion.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from difflib import SequenceMatcher
from typing import Final

_MAX_LENGTH: Final = 100  # difflib takes quadratic time.
_MAX_DIFFERENCES: Final = 2
"""One wrong character or one swapped pair counts as two, and a missing character as one."""

_OPTION_SYNONYMS: Final[Mapping[str, Sequence[str]]] = {
    **dict.fromkeys(("tenant", "tenant_id", "tenant_key", "partition"), ("partition_key",)),
    **dict.fromkeys(("retries", "retry", "max_retry", "max_attempts"), ("max_retries",)),
    **dict.fromkeys(("eta", "run_at", "run_after"), ("scheduled_at",)),
    **dict.fromkeys(("task_id", "job_id"), ("id",)),
    **dict.fromkeys(("message_id", "idempotency_key"), ("msg_id",)),
    "arguments": ("args",),
    "backoff": ("retry_backoff",),
    "countdown": ("delay", "base_delay"),
    "default_retry_delay": ("base_delay",),
    "delay": ("base_delay",),
    "queue": ("queue_name",),
    "queue_name": ("queue",),
    "retry_backoff": ("base_delay", "backoff"),
    "retry_backoff_max": ("max_delay",),
    "retry_delay": ("default_retry_delay", "base_delay"),
    "retry_jitter": ("jitter",),
    "task_name": ("task",),
    "timeout": ("soft_time_limit", "time_limit"),
    "worker": ("worker_id",),
}
"""Names that people guess, and the options that they may stand for where those are valid."""


def suggest(
    name: object, known: Collection[str], synonyms: Mapping[str, Sequence[str]] = _OPTION_SYNONYMS
) -> list[str]:
    """Return the known names that ``name`` is a synonym of, or the one that it misspells."""
    given = _normalize(name)
    for synonym, meanings in synonyms.items():
        if _normalize(synonym) == given and (valid := [one for one in meanings if one in known]):
            return valid
    differences = {one: _count_differences(given, _normalize(one)) for one in known}
    closest = min(known, key=differences.__getitem__, default=None)
    # In a very short name such as "id", any other character would count as a misspelling.
    limit = min(_MAX_DIFFERENCES, len(given) // 2)
    return [closest] if closest is not None and differences[closest] <= limit else []


def name_hint(name: object, known: Collection[str]) -> str:
    """Return a sentence to append to the error about an unknown option or key, or ""."""
    return question(suggest(name, known))


def question(names: Iterable[str]) -> str:
    """Return a sentence that suggests these names, with a leading space, or "" for none."""
    alternatives = " or ".join(map(repr, names))
    return f" Did you mean {alternatives}?" if alternatives else ""


def _normalize(name: object) -> str:
    return "".join(filter(str.isalnum, str(name)[:_MAX_LENGTH])).lower()


def _count_differences(first: str, second: str) -> int:
    shared = sum(block.size for block in SequenceMatcher(None, first, second).get_matching_blocks())
    return len(first) + len(second) - 2 * shared
