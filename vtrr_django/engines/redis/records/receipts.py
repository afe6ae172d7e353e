"""Compare job records with Redis's receipts, and delete the records of jobs that have ended.

Receipts make a push safe to repeat, so no sender locks rows while Redis may hang. A receipt is
deleted after its record. If another process may still be pushing the job, a *fence* refuses that.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import chain
from typing import Final, Literal

from django.db import Error

from vtrr_django.db.timeouts import slow
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import MatchedId, NewJob
from vtrr_django.domain.job.receipts import GENERATED, Fate, RecordName, name_of
from vtrr_django.engines.redis.codec import text
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.engines.redis.records.verifying import Verified, Verifier
from vtrr_django.engines.shared.record_format import Record
from vtrr_django.engines.shared.records import JobRecords, NewPayload
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models.records import REMOVED

CHUNK: Final = 500

_MAX_WAIT_SECONDS: Final = 20
"""How long a removal waits for workers to report their running jobs."""

_POLL_SECONDS: Final = 0.25


class Receipts:
    """One queue's receipts."""

    def __init__(self, commands: Commands, rows: JobRecords, verifier: Verifier) -> None:
        self._commands, self._rows, self._verifier = commands, rows, verifier

    def read(self, names: Sequence[RecordName]) -> list[Fate]:
        """Return what has become of records' jobs. This doesn't need the database."""
        run = partial(self._commands.run_once, "check_receipts", "read", guarded=False)
        return _fates(run, names)

    def check(
        self,
        names: Sequence[RecordName],
        if_missing: Literal["leave", "reserve", "close"] = "leave",
    ) -> list[Fate]:
        """Like :meth:`read`, but also have the records of ended jobs deleted.

        "reserve" must precede reading and sending a missing job. After "close", it is never sent.
        """
        return _fates(partial(self._commands.run, "check_receipts", if_missing), names)

    # Saving

    def save_pushed(self, jobs: Sequence[NewJob], ids: Sequence[str] | None = None) -> None:
        """Save the records of jobs that were pushed first, except duplicates among ``ids``."""
        if ids is not None:
            pairs = zip(jobs, ids, strict=True)
            jobs = [job for job, at in pairs if at == job.id and not isinstance(at, MatchedId)]
        if not jobs:
            return
        store, records = self._rows.store, [Record(job.id, job) for job in jobs]
        with self._verifier.unless_database_is_down():
            store.transact(
                partial(self._rows.insert, records=records, beside=True), timeouts=slow()
            )
            after_commit(store.alias, partial(self._confirm, jobs))

    def _confirm(self, jobs: Sequence[NewJob]) -> None:
        try:
            self.check(list(map(name_of, jobs)))
        except (StoreUnavailable, Error) as error:
            self._verifier.on_left_undone(error)

    def save_payloads(self, changes: Sequence[NewPayload]) -> None:
        """Copy the payloads that have changed in Redis to their jobs' records."""
        if not (changes and self._verifier.is_on):
            return
        ids = [one.id for one in changes]
        found = self._commands.call("HMGET", self._commands.keys["receipts"], *ids)
        tokens = {one: text(token or GENERATED) for one, token in zip(ids, found, strict=True)}
        with self._verifier.unless_database_is_down():
            self._rows.update_payloads(changes, tokens)

    def end_delays(self, ids: Sequence[str]) -> None:
        """Record that jobs have been made ready early."""
        if ids and self._verifier.is_on:
            with self._verifier.unless_database_is_down():
                self._rows.end_delays(ids)

    # Deleting

    def delete_ended(self, verified: Verified, *, only_removed: bool = False) -> None:
        """Delete the records of the jobs that were removed, or that have left the outbox."""
        for _ in self.delete_ended_in_chunks(verified, only_removed=only_removed):
            pass

    def delete_ended_in_chunks(
        self, verified: Verified, *, only_removed: bool = False
    ) -> Iterator[None]:
        """Like :meth:`delete_ended`, but yield between the chunks."""
        offset, which = 0, "removed" if only_removed else "verified" if verified.record else ""
        while names := self._read_ended(offset, which):
            locked = self._verifier.commit(verified, partial(self._rows.delete, names=names))
            deleted = (" ".join(name) for name in names if name not in locked)
            self._commands.run("drop_receipts", *deleted)
            if len(names) < CHUNK:
                return
            offset += len(locked)
            yield

    def _read_ended(self, offset: int, which: str) -> list[RecordName]:
        found = self._commands.run_once("read_ended", offset, CHUNK, which)
        return [RecordName(*text(name).split(" ")) for name in found]

    @contextmanager
    def removing(self, has_jobs: bool = True) -> Iterator[Sequence[str]]:
        """Delete the records of the jobs that the block removes. Yield the Redis's addresses.

        Raises:
            StoreUnavailable: Redis has lost data meanwhile, so those jobs may return, or it
                doesn't know yet which jobs are running.
        """
        verified = self._wait_for_workers() if has_jobs else None
        yield verified.addresses if verified else [self._commands.store_id]
        if verified is None:
            return

        def delete(current: Verified) -> None:
            self._delete_removed(current)
            state = self._commands.keys["state"]
            rebuild = current.record and self._commands.call("HGET", state, "rebuild")
            latest = current._replace(rebuild=text(rebuild or b""))
            # The deletion itself can reveal a restored database, which returns no removed job.
            if (current if latest.is_for_backup else latest).rebuild != verified.rebuild:
                raise StoreUnavailable(
                    f"Redis lost data of queue {self._rows.queue!r} while jobs were being removed, "
                    "so they may have been restored. Try again."
                )

        with self._verifier.unless_database_is_down():
            self._verifier.repeat(delete, verified)

    def _wait_for_workers(self) -> Verified | None:
        """Verify Redis. After a loss, wait until no running job can be taken for a waiting one."""
        # A transaction's locks could block other requests, or the rebuild itself.
        timeout = 0 if self._rows.store.in_transaction else _MAX_WAIT_SECONDS
        deadline = time.monotonic() + timeout
        while True:
            verified = self._verifier.verify_unless_down()
            if verified is None or not (seconds := verified.unsure_seconds):
                return verified
            if time.monotonic() + seconds > deadline:
                raise StoreUnavailable(
                    f"Redis has restarted or lost data of queue {self._rows.queue!r}, and doesn't "
                    f"know yet which jobs are running. Try again in {math.ceil(seconds)} s."
                )
            time.sleep(min(seconds, _POLL_SECONDS))

    def _delete_removed(self, verified: Verified) -> None:
        store, offset = self._rows.store, 0
        if not store.in_transaction:
            self.delete_ended(verified, only_removed=True)
            return
        # The caller must not keep the queue's record locked, and a rollback needs the receipts.
        while names := self._read_ended(offset, "removed"):
            self._rows.delete_now(names)
            offset += len(names)
        finish = partial(self.delete_ended, only_removed=True)
        after_commit(store.alias, partial(self._verifier.repeat, finish))

    def apply_removals(self, verified: Verified) -> None:
        """Remove the jobs that were cancelled during an outage, in case Redis had received them."""
        while page := self._rows.page(REMOVED, verified.addresses, CHUNK):
            names = [entry.name for entry in page]
            fates = zip(names, self.check(names, "close"), strict=True)
            self._commands.run("cancel", *(name.id for name, fate in fates if fate is Fate.LIVE))
            if self._verifier.commit(verified, partial(self._rows.delete, names=names)):
                return


def _fates(run: Callable[..., bytes], names: Sequence[RecordName]) -> list[Fate]:
    replies = (run(*chain.from_iterable(chunk)) for chunk in chunked(names, CHUNK))
    return [Fate(letter) for reply in replies for letter in text(reply)]
