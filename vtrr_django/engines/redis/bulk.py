"""Enqueues that need several scripts: stage the chunks, commit, then store each chunk.

After the commit, any process can store the chunks. If the enqueuing one dies, a reclaim does.
"""

from __future__ import annotations

import contextlib
import uuid
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from vtrr_django.domain.job import NewJob
from vtrr_django.engines.redis import codec
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.engines.redis.outbox import Outbox
from vtrr_django.exceptions import DataRejected, StoreUnavailable

MAX_ATTEMPTS: Final = 8
"""How many times an enqueue is attempted while jobs with its ids or msg_ids keep changing."""

_ABANDONED_SECONDS: Final = 3600.0
"""Staged chunks are deleted if they are not committed within this time."""


class BulkEnqueuer:
    """Stores large enqueues in Redis atomically. ``rerun`` lets jobs reuse finished jobs' ids."""

    def __init__(self, commands: Commands, outbox: Outbox, *, rerun: bool = False) -> None:
        self._commands = commands
        self._outbox = outbox
        self._rerun = rerun

    def append(self, jobs: Sequence[NewJob], shares: Mapping[str, float]) -> bool:
        """Atomically store jobs that pass ``is_packable()``, many per value.

        One script registers the enqueue, and a second stores it only once, even if it is resent.
        It stores nothing if one of the jobs has its receipt already. Return whether it stored them.
        """
        name = jobs[0].id
        tick = int(self._commands.run("bulk_reserve", len(jobs), name))
        encoded = codec.encode_packed(jobs, tick, shares.get(jobs[0].partition_key))
        args = (name, encoded.packed, jobs[0].receipt, *encoded.tasks, *encoded.metas)
        try:
            return bool(self._commands.run("bulk_append", *args))
        except (StoreUnavailable, DataRejected):
            # A delayed command must not store the jobs after the caller has seen an error.
            with contextlib.suppress(StoreUnavailable):
                self._commands.run("bulk_abort", name)
            raise

    def store(
        self, chunks: Sequence[Sequence[NewJob]], shares: Mapping[str, float], packable: bool
    ) -> list[list[codec.Match] | None]:
        """Store all chunks of jobs or none, and return each chunk's skipped duplicates.

        An entry is None if another process stored the chunk. ``packable`` is ``is_packable(jobs)``.
        """
        name = uuid.uuid4().hex
        stage = self._stage_packed if packable else self._stage_jobs
        try:
            staged = all(stage(name, chunks, shares))
            committed = staged and self._commands.run("bulk_commit", name, len(chunks))
        except (StoreUnavailable, DataRejected):
            # The commit may have succeeded even though its reply was lost.
            if not self._abort(name):
                raise
            committed = True
        if not committed:
            self._abort(name)
            raise StoreUnavailable(
                f"Enqueuing {sum(map(len, chunks)):,} jobs on queue {self._commands.queue!r} "
                "was interrupted by a failover or timed out after an hour. Nothing was stored. Try "
                "again."
            )
        return [self._store_chunk(name, number) for number in range(len(chunks))]

    def _stage_jobs(
        self, name: str, chunks: Sequence[Sequence[NewJob]], shares: Mapping[str, float]
    ) -> Iterator[Any]:
        encoded = codec.encode_shares(shares)
        for number, chunk in enumerate(chunks):
            jobs = f"J{encoded}\x1d{codec.encode_jobs(chunk)}"
            yield self._commands.run("bulk_stage", name, number, jobs)

    def _stage_packed(
        self, name: str, chunks: Sequence[Sequence[NewJob]], shares: Mapping[str, float]
    ) -> Iterator[Any]:
        keys = self._commands.keys
        tick = int(self._commands.run("bulk_reserve", sum(map(len, chunks)), ""))
        for number, chunk in enumerate(chunks):
            encoded = codec.encode_packed(chunk, tick, shares.get(chunk[0].partition_key))
            hashes = [
                ("HSET", keys["task"], *encoded.tasks),
                ("HSET", keys["meta"], *encoded.metas),
            ]
            staged = self._commands.run_together(
                hashes, "bulk_stage", name, number, b"R" + encoded.packed
            )
            if not staged:
                for key in ("task", "meta"):
                    self._commands.call("HDEL", keys[key], *encoded.ids)
            yield staged
            tick += len(chunk)

    def _abort(self, name: str) -> bool:
        """Delete the uploaded chunks of enqueue ``name``, or return True if it has committed.

        If Redis is unavailable, :meth:`recover` deletes them later.
        """
        with contextlib.suppress(StoreUnavailable):
            if int(self._commands.run("bulk_abort", name)):
                return True
            number = 0
            while int(self._commands.run("bulk_drop", name, number)):
                number += 1
        return False

    def _store_chunk(
        self, name: str, number: int, *, ours: bool = True
    ) -> list[codec.Match] | None:
        kept: set[str] = set()
        pruned: set[str] = set()
        for _ in range(MAX_ATTEMPTS):
            known = codec.encode_ids(kept), codec.encode_ids(pruned)
            state, found = self._commands.run(
                "bulk_store", name, number, *known, "0" if ours else "1", int(self._rerun)
            )
            matches = codec.decode_matches(found)
            if codec.text(state) != "undecided":
                return None if codec.text(state) == "gone" else matches
            ended = {m.job_id: m.value for m in matches if not m.live and m.job_id not in kept}
            kept |= self._outbox.kept(ended)
            pruned |= ended.keys() - kept
        raise StoreUnavailable(
            f"Could not finish a bulk enqueue on queue {self._commands.queue!r} after "
            f"{MAX_ATTEMPTS} attempts because jobs with the same id or msg_id kept changing. The "
            "remaining jobs will be enqueued automatically."
        )

    def recover(self) -> None:
        """Finish interrupted bulk enqueues that have committed, and delete abandoned ones."""
        staged = self._commands.keys["staged"]
        if not int(self._commands.call("HLEN", staged)):
            return
        now = int(codec.text(self._commands.call("TIME")[0]))
        fields = sorted(map(codec.text, self._commands.call("HKEYS", staged)))
        names = {field for field in fields if " " not in field}
        for field in fields:
            name, _, number = field.partition(" ")
            if name not in names:
                self._commands.run("bulk_drop", name, number)
            elif not number:
                self._recover_enqueue(
                    name, codec.text(self._commands.call("HGET", staged, name) or ""), now
                )

    def _recover_enqueue(self, name: str, state: str, now: int) -> None:
        status, _, number = state.partition(" ")
        if status == "committed":
            # This may need the database, and an outage there must not block reclaiming.
            with contextlib.suppress(StoreUnavailable):
                for chunk in range(int(number)):
                    self._store_chunk(name, chunk, ours=False)
        elif status == "staged" and now - int(number) / 1e6 > _ABANDONED_SECONDS:
            self._abort(name)
