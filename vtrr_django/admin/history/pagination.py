"""Keyset pagination for the history: find the newest matches in a bounded time.

Django's ``Paginator`` then splits that window of matches into pages.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple

from django.core.exceptions import EmptyResultSet
from django.db.models import Q

from vtrr_django.admin.history_queries import all_rows, finished_field
from vtrr_django.admin.search import Selection, parse_datetime
from vtrr_django.db.store import Store
from vtrr_django.models import CompletedJob, FailedJob

WINDOW_SIZE: Final = 10_000

MAX_SCANNED: Final = {CompletedJob: 100_000, FailedJob: 20_000}
"""Rows read sequentially for a filter without an index. Failed jobs have larger rows."""

MAX_LOOKED_UP: Final = 10_000
"""The same limit for rows that are reached through an index, which needs random access."""

MAX_MERGED: Final = 20
"""With more queues than this, rows are sorted instead of merged, which is slower."""


class Position(NamedTuple):
    """A row's position. ``at`` is its finish time, if the list is sorted by time."""

    seq: int
    at: datetime | None = None

    def __str__(self) -> str:
        return str(self.seq) if self.at is None else f"{self.seq}~{self.at.isoformat()}"

    @classmethod
    def parse(cls, text: str) -> Position:
        """Reverse ``str()``, or raise ValueError."""
        seq, tilde, at = text.partition("~")
        if not re.fullmatch(r"[0-9]{1,18}", seq):
            raise ValueError("The row number is not valid.")
        return cls(int(seq), parse_datetime(at) if tilde else None)


class Window(NamedTuple):
    """The matches, where older ones may start, and the scan limit if it was reached."""

    seqs: list[int]
    older: Position | None = None
    scanned: int | None = None


def newest_window(
    selection: Selection, rows: Any, before: Position | None, queues: Sequence[str]
) -> Window:
    """Return the newest of a selection's ``rows`` that are older than ``before``."""
    matches = _Keyset(rows, before, queues, selection)
    end, scanned = None, None
    if selection.needs_scan:
        indexed = _Keyset(selection.indexed().rows(rows.model, queues), before, queues, selection)
        if selection.uses_lookup:
            # Filter by primary key, or the database would scan the table in list order.
            seqs = indexed.seqs(0, MAX_LOOKED_UP + 1)
            found = rows.filter(seq__in=seqs[:MAX_LOOKED_UP]).values_list("seq", flat=True)
            if len(seqs) > MAX_LOOKED_UP:
                end, scanned = Position(seqs[-2]), MAX_LOOKED_UP
            return Window(sorted(found, reverse=True), end, scanned)
        limit = MAX_LOOKED_UP if matches.by_time else MAX_SCANNED[rows.model]
        boundary = indexed.seqs(limit - 1, limit + 1)
        if len(boundary) > 1 and (end := indexed.position(boundary[0])):
            matches.end_at(end)
            scanned = limit
    seqs = matches.seqs(0, WINDOW_SIZE + 1)
    if len(seqs) <= WINDOW_SIZE:
        return Window(seqs, end, scanned)
    return Window(seqs[:WINDOW_SIZE], matches.position(seqs[WINDOW_SIZE - 1]))


class _Keyset:
    """Rows in list order: by finish time if an index allows it, otherwise by ``seq``.

    The two orders are almost equal. The time index starts with the queue, so each queue is read
    separately and the results are merged.
    """

    def __init__(
        self, rows: Any, before: Position | None, queues: Sequence[str], selection: Selection
    ) -> None:
        self.table = all_rows(rows.model, rows.db)
        self.field = finished_field(rows.model)
        self.by_time = selection.sorted_by_time
        rows = rows.order_by(f"-{self.field}", "-seq") if self.by_time else rows.order_by("-seq")
        if before is not None:
            rows = rows.filter(self._bound(before, "lte", Q(seq__lt=before.seq)))
        self.parts = [rows]
        if self.by_time and selection.queue is None and len(queues) <= MAX_MERGED:
            self.parts = [rows.filter(queue=name) for name in queues]

    def _bound(self, position: Position, lookup: str, by_seq: Q) -> Q:
        if not self.by_time:
            return by_seq
        tie = Q(**{self.field: position.at})
        return Q(**{f"{self.field}__{lookup}": position.at}) & ~(tie & ~by_seq)

    def end_at(self, end: Position) -> None:
        """Exclude the rows that are older than ``end``."""
        bound = self._bound(end, "gte", Q(seq__gte=end.seq))
        self.parts = [rows.filter(bound) for rows in self.parts]

    def position(self, seq: int) -> Position | None:
        """Return a row's position, or None if it has been deleted."""
        if not self.by_time:
            return Position(seq)
        at = self.table.filter(seq=seq).values_list(self.field, flat=True).first()
        return None if at is None else Position(seq, at)

    def seqs(self, start: int, stop: int) -> list[int]:
        """Return the primary keys from ``start`` to at least ``stop``."""
        if len(self.parts) == 1:
            return list(self.parts[0].values_list("seq", flat=True)[start:stop])
        # QuerySet.union() can't do this: SQLite only allows LIMIT in a subquery of a UNION.
        selects, params = [], []
        for rows in self.parts:
            query = rows.values_list("seq", self.field)[:stop].query
            try:
                sql, values = query.get_compiler(rows.db).as_sql()
            except EmptyResultSet:
                continue
            selects.append(f"SELECT seq, {self.field} AS finished FROM ({sql}) part")  # noqa: S608
            params += values
        if not selects:
            return []
        union = " UNION ALL ".join(selects)
        sql = f"SELECT seq FROM ({union}) merged ORDER BY finished DESC, seq DESC"  # noqa: S608
        return [seq for (seq,) in Store(self.table.db).read(sql, params)][start:]
