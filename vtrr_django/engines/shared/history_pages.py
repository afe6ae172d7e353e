"""List finished jobs, newest first. A page reads only its own rows, however long the history is."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, Final

from vtrr_django.db.fields import from_microseconds, to_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.job.cursor import bad_cursor, read_cursor, write_cursor
from vtrr_django.domain.job.status import JobStatus, StatusPage
from vtrr_django.engines.shared.find import COLUMNS, find_finished, finished_status, is_expired
from vtrr_django.models.tables import COMPLETED, FAILED, RESULT

_TABLES: Final = {"completed": COMPLETED, "failed": FAILED}
_DETAILS: Final = ("traceback", "attempts")
_LATEST: Final = 200_000_000_000_000_000
"""A time in the year 8307, in microseconds. Every database and time zone can represent it."""


@dataclass(frozen=True)
class HistoryPages:
    """Lists the finished jobs of tenant ``key``, or of the whole queue if None, newest first."""

    store: Store
    queue: str
    key: str | None

    def page(
        self, status: str, after: str | None, limit: int, *, details: bool = True
    ) -> StatusPage:
        """Return "completed" or "failed" jobs. ``details`` adds tracebacks and earlier attempts."""
        table = _TABLES[status]
        names = ["seq", "id", *(name for name in COLUMNS[table] if details or name not in _DETAILS)]
        position = None if after is None else read_cursor(after, status, int, int)
        if position and not 0 <= position[0] <= _LATEST:
            raise bad_cursor(after)
        index, where, params = self._range(status, position)
        sql = f"SELECT {', '.join(names)} FROM {table}{index} WHERE queue = %s{where} LIMIT %s"
        rows = self.store.read(sql, [self.queue, *params, limit + 1])
        jobs = [self._status(names[1:], row[1:]) for row in rows[:limit]]
        if len(rows) <= limit or (at := jobs[-1].finished_at) is None:
            return StatusPage(jobs=jobs)
        return StatusPage(jobs=jobs, next=write_cursor(status, to_microseconds(at), rows[-2][0]))

    def _range(self, status: str, position: list[int] | None) -> tuple[str, str, list[Any]]:
        """Return a page's index hint, its conditions with ORDER BY, and their parameters."""
        dialect, params = self.store.dialect, list[Any]()
        if self.key is not None:
            where = f" AND {dialect.equals('partition_key', '%s')}"
            params += [self.key] * where.count("%s")
            if position:
                where += " AND seq < %s"
                params.append(position[1])
            order = "partition_key DESC, seq DESC" if dialect.order_selects_index else "seq DESC"
            return dialect.using(f"vtrr_{status}_partition"), f"{where} ORDER BY {order}", params
        where, at = "", f"{status}_at"
        if position:
            where = f" AND {at} <= %s AND ({at} < %s OR seq < %s)"
            params += [*[self.store.adapt_time(position[0])] * 2, position[1]]
        return dialect.using(f"vtrr_{at}"), f"{where} ORDER BY {at} DESC, seq DESC", params

    def _status(self, names: list[str], values: Any) -> JobStatus:
        fields = dict(zip(names, values, strict=True))
        return finished_status(self.store, fields | {"queue": self.queue})

    def with_results(self, page: StatusPage, result_ttl: float | None) -> StatusPage:
        results = find_finished(self.store, RESULT, self.queue, [job.id for job in page.jobs])
        now = from_microseconds(self.store.now()) if results else None
        runs = {
            (job.id, job.partition_key, job.finished_at): job
            for job in results
            if now and not is_expired(job.finished_at, now, result_ttl)
        }
        jobs = [runs.get((job.id, job.partition_key, job.finished_at), job) for job in page.jobs]
        return replace(page, jobs=jobs)
