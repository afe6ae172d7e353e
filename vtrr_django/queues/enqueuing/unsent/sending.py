"""Maintain a queue's job records: confirm those that Redis has, and send the others."""

from __future__ import annotations

import math
import secrets
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import compress, groupby
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from django.db import Error

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import Store, in_test_case
from vtrr_django.domain.chunks import chunked_by_size
from vtrr_django.domain.job.receipts import Fate
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.domain.values import pluralize
from vtrr_django.engines.shared import losses
from vtrr_django.engines.shared.records import Entry
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models.records import CONFIRMED, REMOVED, UNCONFIRMED
from vtrr_django.queues.enqueuing.base import BaseQueue, logger
from vtrr_django.queues.enqueuing.unsent.earlier import import_unsent
from vtrr_django.queues.enqueuing.unsent.pushing import push
from vtrr_django.queues.limits.availability import NEARLY_FULL, NO_ROOM, memory_use
from vtrr_django.queues.limits.unsent import has_records, job_records, redis_records

if TYPE_CHECKING:
    from vtrr_django.engines.redis.records import RedisRecords
    from vtrr_django.engines.redis.records.verifying import Verified

CHUNK_JOBS: Final = 500
CHUNK_BYTES: Final = 256 * 1024

FEW_JOBS: Final = 50
"""If Redis is nearly full, a tenant's jobs are only sent until it has this many ready ones."""

SCHEDULED_LIMIT: Final = 0.9
"""From this memory use, its scheduled jobs count too. They may be waiting for an unsent one's lock,
but must not take the room that is left for other tenants."""

GRACE_SECONDS: Final = 2.0
"""How long periodic maintenance leaves a new job to the process that enqueued it."""

RETRY_SECONDS: Final = 1.0


class Sender:
    """Sends one queue's unsent and lost jobs. Any number of processes can do so at once.

    A chunk has the first jobs of the next tenants in alphabetical order, and the next chunk starts
    after those tenants. ``after`` is the last of them, or None between two rounds.
    """

    def __init__(self, queue: BaseQueue) -> None:
        self._queue = queue
        self.after: str | None = None

    def send_all(self) -> None:
        """Send all jobs for which there is room, and only log an outage."""
        try:
            self.send(math.inf, grace=0.0)
        except (StoreUnavailable, Error) as error:
            message, name = "Could not send the unsent jobs of queue %s: %s", self._queue.name
            logger.warning(message, name, error, extra={"queue": name})

    def send(
        self, seconds: float, grace: float = GRACE_SECONDS, *, even_in_tests: bool = False
    ) -> tuple[int, float]:
        """Send jobs for about this long. Return their number, and how soon to call this again.

        Jobs that were enqueued in the last ``grace`` seconds are left to their own processes.
        """
        queue, engine = self._queue, self._queue.engine
        store, deadline = job_records(engine).store, time.monotonic() + seconds
        if not has_records(engine):
            return 0, math.inf
        # A transaction would see its own jobs, although it may still roll back.
        for one in (store, Store(engine.config.database)):
            if one.in_transaction and not (even_in_tests and in_test_case(one.connection)):
                return 0, math.inf
        try:
            has_more = import_unsent(queue, deadline=deadline)
            if (records := redis_records(engine)) is None:
                return _send_to_database(queue, deadline)
            turn = _Turn(self, queue, records, deadline, grace)
            pause = records.verifier.repeat(turn.run)
        except StoreUnavailable:
            if engine.config.reliable_enqueue:
                raise
            return 0, math.inf  # There are probably none, and other steps report the outage.
        return turn.sent, 0.0 if has_more else pause


class _Turn:
    """One call's work on a Redis queue. ``sent`` counts its jobs."""

    def __init__(
        self, sender: Sender, queue: BaseQueue, records: RedisRecords, deadline: float, grace: float
    ) -> None:
        self._sender, self._queue, self._records = sender, queue, records
        self._deadline, self._grace = deadline, grace
        self._name, self._has_turn, self._lacks_room = secrets.token_hex(8), False, False
        self._has_confirmed = False
        self.sent = 0

    def run(self, verified: Verified) -> float:
        """Return the seconds until there is more to do."""
        try:
            return self._run(verified)
        except BaseException:
            if self._has_turn:
                with suppress(StoreUnavailable):  # The turn also expires.
                    self._records.rebuilder.take_turn(self._name, last=True)
            raise

    def _run(self, verified: Verified) -> float:
        records, name = self._records, self._queue.name
        if verified.stage not in ("", "jobs"):
            if not self._keep_turn():
                return RETRY_SECONDS
            archive = partial(self._queue.engine.archive, sys.maxsize)
            for _ in records.rebuilder.prepare(verified, archive, self._deadline):
                self._keep_turn()
            verified = records.verifier.verify()
        if records.verifier.is_on:
            records.receipts.apply_removals(verified)
        is_done = verified.stage in ("", "jobs") and self._send_rounds(verified)
        if self._has_turn:
            records.rebuilder.take_turn(self._name, last=True)
        if self.sent and (not verified.stage or verified.has_only_restarted):
            jobs = pluralize(self.sent, "unsent job")
            logger.info("Sent %s to queue %s.", jobs, name, extra={"queue": name})
        if not is_done:
            return 0.0 if self._has_turn else RETRY_SECONDS
        if verified.stage:
            self._finish_rebuild(verified)
        elif not self._sweep():
            return RETRY_SECONDS
        return RETRY_SECONDS if self._lacks_room else math.inf

    def _sweep(self) -> bool:
        """Record the jobs that are only in Redis. Return whether that has finished."""
        if self._records.rebuilder.sweep(self._deadline):
            return False
        if self._records.verifier.is_on:
            losses.recount(self._queue.engine)  # Those jobs must no longer be reported as lost.
        return True

    def _keep_turn(self, sent: int = 0) -> bool:
        self._has_turn = self._records.rebuilder.take_turn(self._name, sent)
        return self._has_turn

    def _send_rounds(self, verified: Verified) -> bool:
        """Return whether every record has been confirmed, or has to wait for room."""
        rows, sender = self._records.rows, self._sender
        before = rows.store.now() - (0 if verified.stage else round(self._grace * SECOND))
        is_idle_round = sender.after is None
        while True:
            page = rows.page(UNCONFIRMED, verified.addresses, CHUNK_JOBS, sender.after, before)
            if page and not self._keep_turn():
                return False
            missing = self._confirm(verified, page)
            chunk, last = self._choose(missing)
            if last is None and len(page) == CHUNK_JOBS:
                last = page[-1].partition_key
            sender.after = last
            may_have_more = self._has_confirmed and len(page) == CHUNK_JOBS
            if self._send(verified, chunk) or may_have_more:
                is_idle_round = False
            if last is None:
                if is_idle_round or (self._lacks_room and verified.stage):
                    return True
                is_idle_round = True
            if time.monotonic() > self._deadline:
                return False

    def _confirm(self, verified: Verified, entries: Sequence[Entry]) -> list[Entry]:
        """Confirm the records whose jobs Redis has received, and return the others."""
        rows, fates = self._records.rows, self._records.receipts.check([e.name for e in entries])
        received = list(compress(entries, (fate is not Fate.MISSING for fate in fates)))

        def write(cursor: Cursor) -> list[int]:
            seqs = rows.lock(cursor, [entry.seq for entry in received])
            rows.update(cursor, seqs, stage=CONFIRMED, store=rows.address)
            return seqs

        self._has_confirmed = bool(received and self._records.verifier.commit(verified, write))
        return list(compress(entries, (fate is Fate.MISSING for fate in fates)))

    def _choose(self, missing: Sequence[Entry]) -> tuple[list[Entry], str | None]:
        """Return the records to send, and the last tenant whose turn it was, unless all had."""
        memory = memory_use(self._queue.engine) if missing else 0.0
        chunk: list[Entry] = []
        size = 0
        for key, group in groupby(missing, attrgetter("partition_key")):
            own = list(group)
            room = len(own) if memory < NEARLY_FULL else self._room_for(key, memory)
            self._lacks_room |= room < len(own)
            for entry in own[:room]:
                chunk.append(entry)
                if (size := size + entry.size) >= CHUNK_BYTES:
                    return chunk, key
        return chunk, None

    def _room_for(self, key: str, memory: float) -> int:
        """Return how many of a tenant's jobs may go to a Redis that is nearly full."""
        if memory >= NO_ROOM:
            return 0
        count = 0
        for tenant in self._queue.engine.partitions(partition_key=key):
            count += tenant.ready + (tenant.scheduled if memory >= SCHEDULED_LIMIT else 0)
        return max(0, FEW_JOBS - count)

    def _send(self, verified: Verified, chunk: Sequence[Entry]) -> int:
        """Send the jobs that are still missing, and return their number."""
        fates = self._records.receipts.check([entry.name for entry in chunk], "reserve")
        missing = list(compress(chunk, (fate is Fate.MISSING for fate in fates)))
        if not (rows := missing and self._records.rows.at([entry.seq for entry in missing])):
            return 0
        push(self._queue, rows, is_rebuild=bool(verified.stage))
        rest = self._records.rows.entries_at([row.seq for row in rows])
        count = len(rows) - len(self._confirm(verified, rest))
        self.sent += count
        never_sent = sum(row.was_left for row in rows)  # A rebuild must not report these as lost.
        self._keep_turn(max(0, count - never_sent))
        return count

    def _finish_rebuild(self, verified: Verified) -> None:
        if (count := self._records.rebuilder.finish(verified)) is None:
            return
        queue, jobs = self._queue, pluralize(count, "job")
        message = "Redis lost data of queue %s. Restored %s from the database."
        if verified.is_for_backup:
            message = "The database of queue %s is older than Redis. Sent %s again."
        if count or not (verified.has_only_restarted or verified.is_for_backup):
            logger.warning(message, queue.name, jobs, extra={"queue": queue.name})
        if (dispatcher := queue.dispatcher) is not None:
            dispatcher.dispatch_waiting()


def _send_to_database(queue: BaseQueue, deadline: float) -> tuple[int, float]:
    """Send the jobs that were unsent when their queue moved from Redis to the database."""
    rows, total, after = job_records(queue.engine), 0, None

    def send(seqs: Sequence[int], cursor: Cursor) -> int:
        if found := rows.at(rows.lock(cursor, seqs)):
            push(queue, found, is_rebuild=False)
        return len(found)

    while page := rows.page(UNCONFIRMED, (), CHUNK_JOBS, after):
        for chunk in chunked_by_size(page, attrgetter("size"), max_size=CHUNK_BYTES):
            total += rows.store.transact(partial(send, [entry.seq for entry in chunk]))
        after = page[-1].partition_key
        if time.monotonic() > deadline:
            break
    if total:
        rows.delete_now([entry.name for entry in rows.page(REMOVED, (), sys.maxsize)])
        name, jobs = queue.name, pluralize(total, "unsent job")
        logger.info("Sent %s to queue %s.", jobs, name, extra={"queue": name})
    if total and deadline == math.inf:
        return total + _send_to_database(queue, deadline)[0], math.inf
    return total, 0.0 if total else math.inf
