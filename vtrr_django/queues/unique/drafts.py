"""Track a transaction's drafts: unique jobs that have temporary keys until it commits.

Inserting the real key in a transaction would block other requests until its commit.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import cast
from uuid import uuid4

from django.db import connections

from vtrr_django.db.store import in_test_case, in_transaction
from vtrr_django.db.transactions import after_commit_once, named_callback
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.unique_keys import draft_key, is_unique, next_key
from vtrr_django.engines.base import Engine

Settle = Callable[[Engine, Mapping[str, bool]], object]


class Drafts:
    """An ``on_commit`` callback that merges the unique jobs stored with a temporary ``msg_id``.

    ``name`` is the suffix of those values. ``ids`` maps each job's id to whether an enqueue
    returned it. ``repeats`` counts, by tenant, the duplicates, which backlog limits ignore.
    """

    def __init__(self, engine: Engine, settle: Settle) -> None:
        self._engine, self._settle = engine, settle
        self.name = uuid4().hex
        self.ids: dict[str, bool] = {}
        self.repeats: Counter[str] = Counter()
        self.__qualname__ = "Drafts"  # Django logs it after an error.
        after_commit_once(str(engine.transaction_alias), engine, self)

    def add_new(self, draft_id: str) -> None:
        """Record a draft whose own id was returned, because no other job has its key."""
        self.ids[draft_id] = True

    def add_duplicate(self, draft_id: str, partition_key: str) -> None:
        """Record a draft for which the id of an existing job was returned."""
        if draft_id not in self.ids:
            self.ids[draft_id] = False
            self.repeats[partition_key] += 1

    def __call__(self) -> None:
        self._settle(self._engine, self.ids)


def needs_drafts(engine: Engine) -> bool:
    """Return whether a unique job's real ``msg_id`` would block other connections until commit."""
    if engine.transaction_alias is None:
        return False
    connection = connections[engine.transaction_alias]
    is_alone = connection.vendor == "sqlite" or in_test_case(connection)
    return in_transaction(connection) and not is_alone


def open_drafts(engine: Engine) -> Drafts | None:
    """Return the callback that will merge this transaction's unique jobs on commit, if any."""
    alias = engine.transaction_alias
    return None if alias is None else cast("Drafts | None", named_callback(alias, engine))


def duplicates(engine: Engine, jobs: Sequence[NewJob]) -> list[str | None]:
    """Return the id of each job's stored duplicate, or None.

    Unique jobs that this transaction has stored count too, but stopped or expired ones don't.
    """
    found, drafts = engine.duplicates(jobs), open_drafts(engine)
    choices: dict[int, list[str]] = {}
    for index, job in enumerate(jobs):
        if is_unique(key := str(job.msg_id)) and found[index] != job.id:
            choices[index] = [] if found[index] is None else [key, next_key(key)]
            choices[index] += [] if drafts is None else [draft_key(key, drafts.name)]
    if keys := [key for keys in choices.values() for key in keys]:
        holders = {
            job.msg_id: job.id for job in engine.read_jobs(msg_ids=keys) if not job.is_closed
        }
        for index, keys in choices.items():
            found[index] = next(filter(None, map(holders.get, keys)), None)
    return found
