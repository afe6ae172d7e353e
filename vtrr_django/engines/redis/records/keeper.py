"""Wrap the engine's leases and changes of settings, so that they survive a loss of data."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from django.db import Error

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import lock_timeout
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.job import Outcome, OutcomeKind, Renewal
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest, Wait
from vtrr_django.engines.base import Engine
from vtrr_django.engines.redis.commands import Commands, Rebuilding
from vtrr_django.engines.redis.records import RedisRecords
from vtrr_django.engines.redis.records.verifying import Verified, is_database_error
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models import QueueRecord

_RETRY_SECONDS: Final = 10.0
"""How long leases go on without the database, after it could not be reached."""

_HELP_SECONDS: Final = 1.0
"""How long a lease works on a rebuild, or waits for one, before it gives up."""


class Keeper:
    """Runs the scripts of one engine that involve the database's records."""

    def __init__(self, engine: Engine, commands: Commands, records: RedisRecords) -> None:
        self._engine, self._commands, self._records = engine, commands, records
        self._verifier = records.verifier
        self._reported, self._retry_at = 0.0, -math.inf
        records.verifier.on_left_undone = lambda error: engine.on_left_undone(error)  # noqa: PLW0108

    def lease(self, request: LeaseRequest, *args: Any) -> Any:
        """Run ``lease.lua``. If a rebuild is in its way, continue that first."""
        if self._verifier.is_on and request.count:
            self._prepare(request.silence)
        deadline = time.monotonic() + _HELP_SECONDS
        while True:
            try:
                return self._commands.run("lease", *args)
            except Rebuilding:
                if time.monotonic() > deadline:
                    raise
            self._engine.on_rebuilding(_HELP_SECONDS)
            time.sleep(0.01)  # It may be another process's turn.

    def _prepare(self, silence: float) -> None:
        """Ask the database before a process's first lease, and after an outage of Redis."""
        is_needed = silence > self._reported or self._commands.has_failed
        if not is_needed or time.monotonic() < self._retry_at:
            return
        if self._commands.has_failed:
            self._commands.call("PING")  # A long outage must not cost a query for every poll.
        try:
            with lock_timeout(_HELP_SECONDS):
                self._verifier.report_silence(silence)
                self._verifier.repeat(self._records.receipts.apply_removals)
        except (StoreUnavailable, Error) as error:
            if not is_database_error(error):
                raise
            self._retry_at = time.monotonic() + _RETRY_SECONDS
            self._engine.on_left_undone(error)
        else:
            self._reported, self._commands.has_failed = max(self._reported, silence), False

    def save_exchange(self, outcomes: Sequence[Outcome], reply: LeaseReply, expires: int) -> None:
        """Save a reply's leases. Remove those of its jobs that a rebuild would not know about."""
        jobs, ended = reply.jobs, [outcome.token for outcome in outcomes]
        is_saved = self._save_leases(ended, {job.token: job.id for job in jobs}, expires)
        if not jobs:
            return
        with suppress(StoreUnavailable):  # The outcomes were saved, and leases expire.
            if is_saved:
                # A rebuild may have read the saved leases just before.
                tokens = self._engine.lease_tokens([job.id for job in jobs])
                reply.jobs = [job for job in jobs if tokens.get(job.id) == job.token]
                self._save_leases([job.token for job in jobs if tokens.get(job.id) != job.token])
            else:
                reply.jobs, reply.wait = [], Wait(_HELP_SECONDS, whole_queue=True)
                release = partial(Outcome, kind=OutcomeKind.RELEASE, runtime=0.0)
                self._engine.finish([release(job_id=job.id, token=job.token) for job in jobs])

    def save_renewals(self, renewals: Sequence[Renewal], expires: int) -> None:
        new = {one.new_token or one.token: one.job_id for one in renewals}
        self._save_leases([one.token for one in renewals], new, expires)

    def _save_leases(
        self, old: Sequence[str], new: Mapping[str, str] | None = None, expires: int = 0
    ) -> bool:
        """Replace saved leases, and return whether the database was available for that."""
        try:
            if old or new:
                with lock_timeout(_HELP_SECONDS):
                    self._records.leases.replace(old, new or {}, expires)
        except (StoreUnavailable, Error) as error:
            self._engine.on_left_undone(error)
            return False
        return True

    def change_setting(self, partition_key: str | None, script: str, *args: Any) -> Any:
        """Run a script that changes a tenant's or the queue's settings, and save them.

        If the database is down or the caller rolls back, :meth:`save_settings` saves them later.
        """
        verified = self._verifier.verify_unless_down()
        reply = self._commands.run(script, *args)
        if verified is None or verified.record is None:
            return reply

        def save(current: Verified) -> None:
            if current.rebuild != verified.rebuild:
                self._commands.run(script, *args)
            self._save(current, partition_key)

        def save_or_repeat() -> None:
            with self._verifier.unless_database_is_down():
                self._verifier.repeat(save, verified)

        store = self._records.rows.store
        after_commit(store.alias if store.in_transaction else None, save_or_repeat)
        return reply

    def _save(self, verified: Verified, partition_key: str | None) -> None:
        settings = self._records.settings
        save = partial(settings.save_tenants, only=partition_key)
        write = settings.save_queue if partition_key is None else save
        if (record := verified.record) is not None:
            self._verifier.commit(verified, lambda cursor: write(record))

    def save_settings(self) -> None:
        """Save all settings, including those that older releases have changed, and tidy up."""

        def write(record: QueueRecord, cursor: Cursor) -> None:
            self._records.settings.save_all(record)
            self._records.leases.delete_if_outdated(record)

        def save(verified: Verified) -> None:
            if (record := verified.record) is not None:
                self._verifier.commit(verified, partial(write, record))

        self._verifier.repeat(save)
