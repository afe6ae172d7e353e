"""Compare Redis with its ``QueueRecord``, and begin a rebuild if it has lost data.

Any process does this when a guarded script refuses to run, and maintenance does it regularly. It
is safe for several to do so at once.

An older snapshot is consistent in itself, so Redis raises a *stamp* before the database saves
anything that it has seen there, and a lower one proves a loss. The *epoch* refuses a transaction
that read Redis before the loss, and would commit after the rebuild has begun.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final, NamedTuple, TypeVar

from django.db import Error
from django.db.models import QuerySet

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.engines.redis.codec import text
from vtrr_django.engines.redis.commands import Commands, Unverified
from vtrr_django.engines.redis.records.leases import SavedLeases
from vtrr_django.engines.redis.records.settings import SavedSettings
from vtrr_django.engines.shared.record_grants import explaining_refusals
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models import QueueRecord, TenantRecord

logger = logging.getLogger("vtrr_django.queue")

T = TypeVar("T")

_MAX_STEPS: Final = 30

_SHARED: Final = (
    "Two databases use queue %s in the Redis at %s, so jobs can be lost or run twice. Give each "
    "site its own Redis database number."
)


class Verified(NamedTuple):
    """A check's result. ``stage`` is the next step of the ``rebuild``, or "" if there is none.

    For ``unsure_seconds``, a job that seems to be waiting may really be running.
    """

    record: QueueRecord | None
    addresses: Sequence[str]
    stage: str = ""
    rebuild: str = ""
    unsure_seconds: float = 0.0

    @property
    def has_only_restarted(self) -> bool:
        """Whether Redis last restarted with its stamp. ``reopen.lua`` names that rebuild."""
        return self.rebuild.startswith("restart")

    @property
    def is_for_backup(self) -> bool:
        """Whether it was the database that lost data. ``stamp.lua`` names that rebuild."""
        return self.rebuild.startswith("backup")


def is_database_error(error: Exception) -> bool:
    """Return whether an outage is the database's, and not Redis's."""
    return isinstance(error, Error) or isinstance(error.__cause__, Error)


def _unsure_seconds(state: Mapping[str, str], silence: float, now: float) -> float:
    """Return how long workers can still take to report the jobs whose leases were lost."""
    if state.get("stage"):
        ends = float(state.get("heard_at", 0)) + silence * SECOND
    else:
        ends = float(state.get("quiet_until", 0))
    return max(0.0, (ends - now) / SECOND)


class Verifier:
    """Verifies one queue's Redis. Unless it ``is_on``, it trusts Redis and writes no record.

    ``on_left_undone`` gets the errors that maintenance makes up for.
    """

    def __init__(
        self,
        commands: Commands,
        store: Store,
        settings: SavedSettings,
        leases: SavedLeases,
        is_on: bool,
    ) -> None:
        self._commands, self._store = commands, store
        self._settings, self._leases = settings, leases
        self._has_logged_sharing = False
        self.is_on = is_on
        self.on_left_undone: Callable[[Exception], None] = lambda error: None
        self.silence = 0.0  # The longest that this process has reported.

    @property
    def _records(self) -> QuerySet[QueueRecord]:
        return QueueRecord.objects.using(self._store.alias).filter(queue=self._commands.queue)

    def verify(self) -> Verified:
        """Make the guarded scripts work. After a loss, that restores the operators' settings."""
        if not self.is_on:
            return Verified(None, [self._commands.store_id])
        self._store.lock_for_writing()
        with explaining_refusals(self._commands.queue):
            for _ in range(_MAX_STEPS):
                if (verified := self._step()) is not None:
                    return verified
        raise Unverified(f"Redis keeps losing data of queue {self._commands.queue!r}.")

    def doubts_confirmed_jobs(self) -> bool:
        """Return whether Redis may lack jobs whose records don't say so yet. This only reads."""
        has_problem, state, _ = self._read_state()
        return has_problem or state.get("stage") not in (None, "jobs")

    def may_lack_jobs(self) -> bool:
        """Return whether a rebuild is unfinished. A Redis that is merely new needs none."""
        has_problem, state, _ = self._read_state()
        return bool(self.verify().stage) if has_problem else "stage" in state

    def _read_state(self, new_key: str = "") -> tuple[bool, dict[str, str], float]:
        has_problem, fields, now = self._commands.run("verify", new_key)
        state = {text(name): text(value) for name, value in chunked(fields, 2)}
        return bool(int(has_problem)), state, float(now)

    def _step(self) -> Verified | None:
        """Fix one difference, or return the result if there is none."""
        address = self._commands.store_id
        # The record comes first, or its stamp could be newer than the one read from Redis.
        records: list[QueueRecord] = self._store.with_retries(partial(list, self._records))
        record = next((one for one in records if address in one.addresses), None)
        has_problem, state, now = self._read_state("" if record else secrets.token_hex(16))
        named = next((one for one in records if one.key == state.get("record")), None)
        if (record := record or named) is None:
            self._create(state)
            return None
        addresses = {address, *(name[1:] for name in state if name.startswith("@"))}
        if named not in (None, record) or not addresses.issubset(record.addresses):
            self._store.transact(lambda cursor: self._add_addresses(record, addresses, named))
            return None
        epoch, stamp = int(state.get("epoch", 0)), int(state.get("stamp", 0))
        if has_problem or named is None or stamp < record.stamp or epoch > record.epoch:
            if fenced := self.raise_epoch(record, epoch):
                self._reopen(fenced, is_fenced=True)
        elif epoch < record.epoch:
            self._reopen(record, is_fenced=False)
        elif state.get("stage") == "settings" and record.lost_at != int(state["rebuild"]):
            self._leases.note_loss(record, int(state["rebuild"]), state["server"])
        elif state.get("stage") == "settings":
            self._settings.restore(record, state["rebuild"])
        else:
            stage, rebuild = state.get("stage", ""), state.get("rebuild", "")
            unsure_seconds = _unsure_seconds(state, record.silence, now)
            return Verified(record, record.addresses, stage, rebuild, unsure_seconds)
        return None

    def _create(self, state: Mapping[str, str]) -> None:
        """Record a Redis that is new to the database, with the settings that it already has."""
        new = QueueRecord(
            queue=self._commands.queue,
            key=state["record"],
            addresses=[self._commands.store_id],
            epoch=int(state.get("epoch", 0)),
            stamp=int(state.get("stamp", 0)),
            silence=self.silence,
        )

        def write(cursor: Cursor) -> None:
            self._records.bulk_create([new], ignore_conflicts=True)
            self._settings.save_all(self._records.select_for_update().get(key=new.key))

        self._store.transact(write)

    def _add_addresses(self, record: QueueRecord, new: set[str], named: QueueRecord | None) -> None:
        """``named`` is another record if a new address was the first to reach a flushed Redis."""
        if named is not None and named != record:
            new = new.union(named.addresses)
            tenants = TenantRecord.objects.using(self._store.alias)
            tenants.filter(queue=named.queue, key=named.key).delete()
            self._records.filter(pk=named.pk).delete()
        own = self._records.filter(pk=record.pk)
        for addresses in own.select_for_update().values_list("addresses", flat=True):
            own.update(addresses=sorted(new.union(addresses)))

    def raise_epoch(self, record: QueueRecord, at_least: int = 0) -> QueueRecord | None:
        """Refuse the writes that are under way. Return the new record, unless it has changed."""
        epoch, own = max(record.epoch, at_least) + 1, self._records.filter(pk=record.pk)

        def write(cursor: Cursor) -> QueueRecord | None:
            return own.get() if own.filter(epoch=record.epoch).update(epoch=epoch) else None

        return self._store.transact(write)

    def _reopen(self, record: QueueRecord, *, is_fenced: bool) -> None:
        expected = record.key, record.epoch, record.stamp
        self._commands.run("reopen", *expected, int(is_fenced))

    def report_silence(self, seconds: float) -> None:
        """Verify Redis, and record how long this process may take to report a running job."""
        self.silence = max(self.silence, seconds)
        if (record := self.verify().record) is not None and record.silence < seconds:
            shorter = self._records.filter(pk=record.pk, silence__lt=seconds)
            self._store.with_retries(partial(shorter.update, silence=seconds))

    def commit(self, verified: Verified, write: Callable[[Cursor], T]) -> T:
        """Save what was seen in Redis since it was ``verified``, in a transaction.

        Raises:
            Unverified: Redis may have lost data since then.
        """
        if (record := verified.record) is None:
            return self._store.transact(write)
        outdated = Unverified(f"Redis has restarted or lost data of queue {record.queue!r}.")
        # A caller's transaction, such as a test's, may have rolled back earlier stamps.
        expects_last = int(not self._store.in_transaction)

        def stamped(cursor: Cursor) -> T:
            own = self._records.filter(pk=record.pk, epoch=record.epoch)
            if not (stamps := list(own.select_for_update().values_list("stamp", flat=True))):
                raise outdated
            result = write(cursor)
            expected = record.key, record.epoch, *stamps, expects_last
            if not (reply := self._commands.run_once("stamp", *expected)):
                raise outdated
            stamp, is_shared = map(int, reply)
            own.update(stamp=stamp)
            if is_shared and not self._has_logged_sharing:
                self._has_logged_sharing = True
                address = self._commands.store_id
                logger.error(_SHARED, record.queue, address, extra={"queue": record.queue})
            return result

        return self._store.transact(stamped)

    def repeat(self, attempt: Callable[[Verified], T], verified: Verified | None = None) -> T:
        """Call ``attempt`` after a check, and again if Redis is checked or lost meanwhile.

        ``verified`` is the first check, if the caller has already made it.
        """
        for _ in range(3):
            try:
                return attempt(verified or self.verify())
            except Unverified:
                verified = None
        return attempt(self.verify())

    def verify_unless_down(self) -> Verified | None:
        """Like :meth:`verify`, but report an outage of the database, and then return None."""
        with self.unless_database_is_down():
            return self.verify()
        return None

    @contextmanager
    def unless_database_is_down(self) -> Iterator[None]:
        """End the block at an outage of the database, and pass that to ``on_left_undone``."""
        try:
            yield
        except StoreUnavailable as error:
            if not is_database_error(error):
                raise
            self.on_left_undone(error)
