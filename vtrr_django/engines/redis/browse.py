"""List live jobs page by page.

Plain commands spare the scripts a scan. Reads are not atomic, and skip jobs that disappear.
"""

from __future__ import annotations

import heapq
import itertools
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.cursor import bad_cursor, read_cursor, write_cursor
from vtrr_django.domain.job.states import State
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.engines.redis.job_info import JobRef, as_text, read_jobs

# The format of ready jobs is described in lib/ready.lua.
_NUL, _IS_UUID = b"\x00", b"u"
_POSITION_BYTES, _ENTRY_BYTES, _BLOCK_ENTRIES = 7, 23, 100
_HIGHEST = b"\xff" * (_ENTRY_BYTES + 1)

_SCAN_LIMIT: Final = 1000
"""How many scheduled or leased jobs one call scans when it filters by partition."""

_MAX_ATTEMPTS: Final = 3
"""How many times a read is attempted if jobs move between two commands."""

_OVERLAP: Final = 50
"""How many earlier jobs can be removed between finding a rank and reading from it."""

Page = tuple[list[JobRef], str | None]
"""The jobs on a page, which have not been read yet, and the next page's cursor."""


class Browser:
    """Reads one queue's live jobs."""

    def __init__(self, commands: Commands) -> None:
        self._commands = commands
        self._keys = commands.keys

    def find(self, ids: Sequence[str]) -> dict[str, JobInfo]:
        found: dict[str, JobInfo] = {}
        for chunk in chunked(ids, _SCAN_LIMIT):
            remaining = chunk
            for _ in range(_MAX_ATTEMPTS):
                for state, refs in self._locate(remaining).items():
                    found |= {job.id: job for job in read_jobs(self._commands, state, refs)}
                if not (remaining := [job_id for job_id in remaining if job_id not in found]):
                    break
        return found

    def _locate(self, ids: Sequence[str]) -> dict[State, list[JobRef]]:
        """Group live jobs by their states. The payloads can be large, so this doesn't read them."""
        keys = self._keys
        expiries, due_times, *flags = self._commands.read(
            ("ZMSCORE", keys["inflight"], *ids),
            ("ZMSCORE", keys["scheduled"], *ids),
            *(("HEXISTS", keys[key], one) for one in ids for key in ("inflight_task", "task")),
        )
        by_state = defaultdict[State, list[JobRef]](list)
        rows = zip(ids, expiries, due_times, chunked(flags, 2), strict=True)
        for job_id, expires, due, (leased, waiting) in rows:
            state, score = (State.LEASED, expires) if leased else (State.SCHEDULED, due)
            if not leased and due is None:
                state = State.READY
            if leased or waiting:
                by_state[state].append(JobRef(job_id, None if score is None else float(score)))
        return by_state

    def page(self, state: State, partition_key: str | None, after: str | None, limit: int) -> Page:
        if state is State.READY:
            return self._ready(partition_key, after, limit)
        return self._by_time(state, partition_key, after, limit)

    def _ready(self, key: str | None, after: str | None, limit: int) -> Page:
        member, block = (b"", b"") if after is None else _parse_ready_cursor(after, key)
        members, spans = self._read_ready(key, member, block, limit + 1)
        refs = [
            JobRef(_job_id(item), None, as_text(_prefix(item)[:-1])) for item in members[:limit]
        ]
        return refs, _ready_cursor(members[limit - 1], spans) if len(members) > limit else None

    def _read_ready(
        self, key: str | None, after: bytes, block: bytes, count: int
    ) -> tuple[list[bytes], list[tuple[bytes, bytes]]]:
        """Return up to ``count`` encoded ready jobs of partition ``key``, or of all if it is None.

        A block is a sorted set member that holds many jobs. Also return the first and last job of
        each block read. ``after`` is the previous page's last job, ``block`` its unfinished block.
        """
        backlog = self._keys["backlog"]
        lowest, highest = b"-", b"+"
        if key is not None:
            lowest, highest = b"[" + key.encode() + _NUL, b"(" + key.encode() + b"\x01"
        size = count // _BLOCK_ENTRIES + 2
        commands: list[tuple[Any, ...]] = []
        first = lowest
        if after:
            # Blocks that start before the cursor may continue after it.
            prefix = _prefix(after)
            bound = after[: len(prefix) + _POSITION_BYTES] + _HIGHEST
            commands.append(("ZREVRANGEBYLEX", backlog, b"[" + bound, b"[" + prefix, "LIMIT", 0, 1))
            if block:
                commands.append(_range(backlog, b"[" + prefix + block, b"[" + bound, 1))
            lowest, first = b"(" + after, b"(" + bound
        # In this order, a job that is unpacked meanwhile is read twice instead of being missed.
        commands.append(_range(backlog, first, highest, size))
        commands.append(_range(self._keys["line"], lowest, highest, count))
        *earlier, later, members = self._commands.read(*commands)
        blocks = itertools.chain(sorted(set().union(*earlier)), self._blocks(later, highest, size))
        spans: list[tuple[bytes, bytes]] = []
        merged = heapq.merge(members, _entries(blocks, spans))
        distinct = (member for member, _ in itertools.groupby(merged))
        remaining = itertools.dropwhile(lambda member: member <= after, distinct)
        return list(itertools.islice(remaining, count)), spans

    def _blocks(self, blocks: Sequence[bytes], highest: bytes, size: int) -> Iterator[bytes]:
        """Yield the groups of ready jobs up to ``highest``. ``blocks`` is their first page."""
        key = self._keys["backlog"]
        while blocks:
            yield from blocks
            if len(blocks) < size:
                return
            [blocks] = self._commands.read(_range(key, b"(" + blocks[-1], highest, size))

    def _by_time(self, state: State, key: str | None, after: str | None, limit: int) -> Page:
        zset = self._keys["inflight" if state is State.LEASED else "scheduled"]
        position = None if after is None else read_cursor(after, state.name, float, str)
        size = limit if key is None else max(limit, _SCAN_LIMIT)
        refs = self._slice(zset, position, size + 1)
        scanned, jobs = self._pick(refs[:size], key, limit)
        last = refs[scanned - 1] if len(refs) > scanned else None
        return jobs, None if last is None else write_cursor(state.name, last.score or 0.0, last.id)

    def _slice(self, zset: str, position: Sequence[Any] | None, count: int) -> list[JobRef]:
        """Return ``count`` jobs after ``position``, a (score, id), even if the set is changing."""
        if position is None:
            return self._pairs(zset, 0, count)
        after = (position[0], position[1])
        found: list[JobRef] = []
        for _ in range(_MAX_ATTEMPTS):
            start = max(0, self._rank_after(zset, *after) - _OVERLAP)
            found = self._pairs(zset, start, _OVERLAP + count)
            if not start or (found and found[0].order <= after):
                break
        return [ref for ref in found if ref.order > after][:count]

    def _pick(self, found: list[JobRef], key: str | None, limit: int) -> tuple[int, list[JobRef]]:
        """Filter by partition. Return the number of jobs scanned and up to ``limit`` matches."""
        if key is None or not found:
            return len(found), found
        [metas] = self._commands.read(("HMGET", self._keys["meta"], *(ref.id for ref in found)))
        picked: list[JobRef] = []
        for index, (ref, meta) in enumerate(zip(found, metas, strict=True)):
            if as_text(meta).partition(":")[2] == key:
                picked.append(ref)
            if len(picked) == limit:
                return index + 1, picked
        return len(found), picked

    def _rank_after(self, zset: str, score: float, job_id: str) -> int:
        """Return the rank after a job. If it was removed, bisect the ids with the same score."""
        current, rank, low, high = self._commands.read(
            ("ZSCORE", zset, job_id),
            ("ZRANK", zset, job_id),
            ("ZCOUNT", zset, "-inf", f"({score!r}"),
            ("ZCOUNT", zset, "-inf", repr(score)),
        )
        if current is not None and rank is not None and float(current) == score:
            return int(rank) + 1
        low, high = int(low), int(high)
        while low < high:
            middle = (low + high) // 2
            [members] = self._commands.read(("ZRANGE", zset, middle, middle))
            if members and members[0] <= job_id.encode():
                low = middle + 1
            else:
                high = middle
        return low

    def _pairs(self, zset: str, start: int, count: int) -> list[JobRef]:
        [reply] = self._commands.read(("ZRANGE", zset, start, start + count - 1, "WITHSCORES"))
        # RESP3 returns pairs, and RESP2 a flat list.
        nested = bool(reply) and isinstance(reply[0], (list, tuple))
        pairs = reply if nested else zip(reply[::2], reply[1::2], strict=True)
        return [JobRef(as_text(member), float(score)) for member, score in pairs]


def _ready_cursor(member: bytes, spans: Sequence[tuple[bytes, bytes]]) -> str:
    """Return the cursor after job ``member``. ``spans`` has each job group's first and last job."""
    # Two blocks can overlap if a bulk enqueue split one between the reads. See backlog.lua.
    unfinished = [first for first, last in spans if first <= member < last]
    block = min(unfinished, default=b"")[len(_prefix(member)) :]
    entry = block[:_POSITION_BYTES] + block[_POSITION_BYTES + 1 :]
    return write_cursor(State.READY.name, member.hex(), entry.hex())


def _parse_ready_cursor(cursor: str, key: str | None) -> tuple[bytes, bytes]:
    try:
        member, block = map(bytes.fromhex, read_cursor(cursor, State.READY.name, str, str))
    except ValueError:
        raise bad_cursor(cursor) from None
    prefix = _prefix(member)
    wrong_partition = key is not None and prefix != key.encode() + _NUL
    if wrong_partition or len(member) - len(prefix) <= _POSITION_BYTES + 1:
        raise bad_cursor(cursor)
    return member, block


def _job_id(member: bytes) -> str:
    rest = member[len(_prefix(member)) + _POSITION_BYTES :]
    if rest[:1] == _IS_UUID:
        digits = rest[1:].hex()  # uuid.UUID takes five times as long.
        return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"
    return rest[1:].decode("utf-8", "replace")


def _prefix(member: bytes) -> bytes:
    return member[: member.find(_NUL) + 1]


def _range(key: str, start: bytes, end: bytes, count: int) -> tuple[Any, ...]:
    return ("ZRANGEBYLEX", key, start, end, "LIMIT", 0, count)


def _entries(blocks: Iterable[bytes], spans: list[tuple[bytes, bytes]]) -> Iterator[bytes]:
    """Unpack groups of jobs and yield the jobs in order. Add each (first, last) to ``spans``."""
    waiting: list[bytes] = []
    for block in blocks:
        entries = _unpack(block)
        spans.append((entries[0], entries[-1]))
        while waiting and waiting[0] < entries[0]:
            yield heapq.heappop(waiting)
        for entry in entries:
            heapq.heappush(waiting, entry)
    while waiting:
        yield heapq.heappop(waiting)


def _unpack(block: bytes) -> list[bytes]:
    start = _prefix(block)
    return [
        start
        + block[at : at + _POSITION_BYTES]
        + _IS_UUID
        + block[at + _POSITION_BYTES : at + _ENTRY_BYTES]
        for at in range(len(start), len(block), _ENTRY_BYTES)
    ]
