"""Filter and search finished jobs, for the history lists and for bulk actions.

Django's ``search_fields`` would scan the whole table. This uses an index wherever there is one.

Arguments are compared in Python, once they are redacted. A condition on the stored payload would
let a user confirm a hidden value by searching for it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from datetime import datetime, timedelta
from typing import Any, Final

from django.conf import settings
from django.contrib.admin.views.main import SEARCH_VAR
from django.db.models import Exists, Q
from django.db.models.functions import Coalesce
from django.utils import dateparse, timezone
from django.utils.translation import gettext

from vtrr_django.admin.history_queries import (
    MAX_QUEUES,
    HistoryModel,
    all_rows,
    finished_field,
    history_database,
    queue_names,
)
from vtrr_django.admin.markup import local
from vtrr_django.admin.tenant_names import TenantNames
from vtrr_django.admin.tenant_search import find_named_tenant
from vtrr_django.domain.job.msg_ids import identity, key_range
from vtrr_django.exceptions import OUTAGE_ERRORS, ValidationError
from vtrr_django.execution.error_text import MAX_REASON
from vtrr_django.models import FailedJob
from vtrr_django.queues.batches.cancelled_jobs import is_cancelled
from vtrr_django.queues.declared import declared_queues
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.reports.errors import class_contains, message_contains, unquote
from vtrr_django.queues.reports.task_terms import TaskTerm, read_history_term

FILTERS: Final[Mapping[str, str]] = {
    "queue": "queue",
    "task": "task_name",
    "error_class": "error_class",
    "partition": "partition_key",
    "parent": "parent_id",
}
"""Query parameters and their model fields."""

MESSAGE_VAR: Final = "message"
"""The parameter for part of an error's message. It needs the permission to see those."""

MAX_ID_MATCHES: Final = 1000
_DATE_LOOKUPS: Final = ("gte", "lt", "year", "month", "day")
MAX_KEY_LENGTH: Final = 255


def allowed_lookups(model: HistoryModel) -> set[str]:
    """Return the allowed filters. Others, such as ``payload__contains``, could leak payloads."""
    dates = (f"{finished_field(model)}__{part}" for part in _DATE_LOOKUPS)
    return {*FILTERS, *dates, *([MESSAGE_VAR] if model is FailedJob else ())}


@dataclass(frozen=True, kw_only=True)
class Selection:
    """A serializable set of filters. None means that a filter is not applied.

    Attributes:
        message: Part of the error's message.
        term: The search term.
        tasks: The names of the task that ``term`` names, or else the names that contain it.
        named_task: The full name of that task, if ``term`` matches nothing else.
        search_errors: Whether ``term`` is matched against error classes instead of keys.
        search_messages: True if it is also matched against their messages.
        seqs: The primary keys of individually selected rows.
        cancelled: If this is set, stopped and cancelled jobs are left out. It is their number.
        problem: Why a name could not be resolved. Only the list shows this, so it is not saved.
    """

    queue: str | None = None
    task: str | None = None
    error_class: str | None = None
    message: str | None = None
    partition: str | None = None
    parent: str | None = None
    since: datetime | None = None
    until: datetime | None = None
    term: str = ""
    tasks: tuple[str, ...] = ()
    named_task: str | None = None
    search_errors: bool = False
    search_messages: bool | None = None
    seqs: tuple[int, ...] | None = None
    cancelled: int | None = None
    problem: str | None = None

    @classmethod
    def from_params(cls, model: HistoryModel, params: Mapping[str, str]) -> Selection:
        """Parse query parameters, or raise ValueError."""
        filters: dict[str, Any] = {name: params[name] for name in FILTERS if name in params}
        if model is not FailedJob:
            filters.pop("error_class", None)
        elif message := unquote(params.get(MESSAGE_VAR, "")):
            filters["message"] = message
        if any("\0" in value for value in filters.values()):
            raise ValueError("Filters must not contain null characters.")
        since, until = _period(finished_field(model), params)
        term = params.get(SEARCH_VAR, "")
        if "\0" in term:
            term = ""  # Django's search form reports this.
        return cls(**filters, since=since, until=until, term=term)

    def resolve_tenant(self, model: HistoryModel) -> Selection:
        """Replace a name in the tenant filter with its key."""
        if not self.partition:
            return self
        try:
            key = find_named_tenant(self._queues(), self.partition)
        except (*OUTAGE_ERRORS, ValidationError) as error:
            return replace(self, problem=str(error))
        # A queue that is no longer configured may have rows with this key.
        if (
            key is None
            or Selection(queue=self.queue, partition=self.partition).rows(model).exists()
        ):
            return self
        return replace(self, partition=key)

    def resolve_search(
        self, model: HistoryModel, tasks: Collection[str], queues: Sequence[str], *, messages: bool
    ) -> Selection:
        """Decide whether the search term is an ID or key, a task's or tenant's name, or an error.

        Errors need a scan, so they come last. Their ``messages`` are only for users who may see
        them. An ambiguous name selects nothing. Tenant "3" must not match s3_upload.
        """
        if not self.term.strip():
            return self
        is_key = self._is_key(model, queues)
        if not is_key and (phrase := unquote(self.term)) != self.term.strip():
            unquoted = replace(self, term=phrase)
            return unquoted.resolve_search(model, tasks, queues, messages=messages)
        term = self.term.strip()
        found = self._resolve_names(() if term.isdecimal() else tasks, is_key=is_key)
        if is_key or found.named_task or not found.term or model is not FailedJob:
            return found
        if len(term) > MAX_REASON or (term.isdecimal() and not messages):
            return found
        return replace(found, search_errors=True, search_messages=messages or None)

    def _resolve_names(self, tasks: Collection[str], *, is_key: bool) -> Selection:
        """Find the search term's tasks, or replace it with a filter if it is a tenant's name."""
        task, problem = TaskTerm(self.term.strip()), self.problem
        try:
            task = read_history_term(self._queues(), task.text, tasks)
            if not (is_key or task.names) and (key := self._named_tenant()) is not None:
                return replace(self, partition=key, term="")
        except ValidationError as error:
            if not is_key:
                return replace(self, seqs=self.seqs or (), problem=error.problem)
        except OUTAGE_ERRORS as error:
            problem = gettext("Names could not be looked up. %(error)s") % {"error": error}
        matches = task.names or tuple(sorted(filter(task.match, tasks)))
        named_task = task.full_text if task.names and not is_key else None
        return replace(self, tasks=matches, named_task=named_task, problem=problem)

    def _is_key(self, model: HistoryModel, queues: Sequence[str]) -> bool:
        """Return whether the search term is a row's job ID, msg_id or tenant key."""
        table = all_rows(model, self.database)
        rows = table.filter(_any_queue(queues if self.queue is None else [self.queue]))
        terms = {self.term, self.term.strip()}
        conditions = [*self._naming_jobs(terms), Q(partition_key__in=terms)]
        exact = [Exists(rows.filter(condition)) for condition in conditions]
        return any(table.values_list(*exact).first() or ())

    def _named_tenant(self) -> str | None:
        """Return the tenant that the search term names. It cannot replace the tenant filter."""
        if (key := self.partition) is None:
            return find_named_tenant(self._queues(), self.term.strip())
        return key if TenantNames([key]).with_name([key], self.term) else None

    def _queues(self) -> list[Queue]:
        """Return the configured queues whose history this covers."""
        queues = (one for one in declared_queues().values() if self.queue in (None, one.name))
        alias = self.database
        return [queue for queue in queues if queue.config.database == alias]

    @property
    def database(self) -> str:
        return history_database(self.queue)

    @property
    def narrow(self) -> bool:
        """Whether this is limited to one tenant, one parent or selected rows."""
        return any(value is not None for value in (self.partition, self.parent, self.seqs))

    @property
    def uses_lookup(self) -> bool:
        """Whether an index finds the rows, wherever they are in the table."""
        return self.narrow or (bool(self.term) and not self.tasks and not self.search_errors)

    @property
    def sorted_by_time(self) -> bool:
        """Whether the index on queue and finish time is used."""
        timed = any(value is not None for value in (self.queue, self.since, self.until))
        return timed and not self.uses_lookup

    @property
    def needs_scan(self) -> bool:
        """Whether some filters can't use an index."""
        return self != self.indexed()

    def indexed(self) -> Selection:
        """Return a selection with only the filters that use an index."""
        known = replace(self, task=None, error_class=None, message=None, cancelled=None)
        if not self.uses_lookup:
            return replace(known, term="", tasks=())
        known = replace(known, since=None, until=None)
        return replace(known, term="", tasks=()) if self.narrow else known

    def rows(self, model: HistoryModel, queues: Sequence[str] | None = None) -> Any:
        """Return an unordered queryset. Passing the table's ``queue_names()`` saves a query."""
        alias = self.database
        rows = all_rows(model, alias)
        for name, column in FILTERS.items():
            value = getattr(self, name)
            if value is not None:
                rows = rows.filter(**{column: value})
        if self.message is not None:
            rows = rows.filter(message_contains(self.message))
        if self.cancelled is not None:
            rows = rows.exclude(is_cancelled())
        rows = self._in_period(rows, finished_field(model))
        if self.seqs is not None:
            return rows.filter(seq__in=self.seqs)
        if self.queue is None and (self.narrow or self.sorted_by_time or self.term):
            in_queues = _any_queue(queue_names(model, alias) if queues is None else queues)
        else:
            in_queues = Q(queue=self.queue) if self.queue is not None else Q()
        return rows.filter(self._search(model, alias, in_queues) if self.term else in_queues)

    def _in_period(self, rows: Any, column: str) -> Any:
        if not self.sorted_by_time and (self.since or self.until):
            # Another index is more selective. Coalesce stops SQLite from using the time index.
            rows, column = rows.alias(ended=Coalesce(column, "created_at")), "ended"
        if self.since is not None:
            rows = rows.filter(**{f"{column}__gte": self.since})
        if self.until is not None:
            rows = rows.filter(**{f"{column}__lt": self.until})
        return rows

    def _search(self, model: HistoryModel, alias: str, in_queues: Q) -> Q:
        """Return the condition for the search term.

        IDs are looked up first, because databases don't reliably use an index on each side of OR.
        """
        if self.named_task:
            return Q(task_name__in=self.tasks)
        if self.search_errors:
            found = class_contains(self.term) | Q(task_name__in=self.tasks)
            return found | message_contains(self.term) if self.search_messages else found
        terms = [value for value in {self.term, self.term.strip()} if len(value) <= MAX_KEY_LENGTH]
        indexed = all_rows(model, alias).filter(in_queues)
        seqs = indexed.values_list("seq", flat=True)
        first, *others = map(seqs.filter, self._naming_jobs(terms))
        found = Q(seq__in=set(first.union(*others, all=True)[:MAX_ID_MATCHES]))
        if indexed.filter(partition_key__in=terms).exists():
            found |= in_queues & Q(partition_key__in=terms)
        if self.tasks:
            found |= Q(task_name__in=self.tasks)
        return found

    def _naming_jobs(self, terms: Collection[str]) -> list[Q]:
        """Return the conditions for the jobs with these IDs or msg_ids. Each can use an index."""
        if self.partition is None:
            keys = [Q(msg_id__range=key_range(term)) for term in terms]
        else:  # Any number of other tenants may have the same msg_id.
            keys = [Q(msg_id__in=[identity(self.partition, term) for term in terms])]
        return [Q(id__in=terms), Q(msg_id__in=terms), *keys]

    def describe(self) -> list[str]:
        """Return a label for each filter."""
        key = self.partition
        search, term, other_tasks = gettext("search term"), self.term, None
        if self.named_task:
            search, term = gettext("task"), self.named_task
        elif self.search_messages:
            search = gettext("error or task contains")
        elif self.search_errors:
            search = gettext("error class or task contains")
        elif self.tasks:
            other_tasks = ", ".join(self.tasks)
        filters = [
            (gettext("queue"), self.queue),
            (gettext("task"), self.task),
            (gettext("error class"), self.error_class),
            (gettext("error message contains"), self.message),
            (gettext("tenant"), None if key is None else TenantNames([key]).label(key)),
            (gettext("parent job"), self.parent),
            (gettext("failed since"), self.since and f"{local(self.since):%Y-%m-%d %H:%M}"),
            (gettext("failed before"), self.until and f"{local(self.until):%Y-%m-%d %H:%M}"),
            (search, term or None),
            (gettext("or task"), other_tasks),
        ]
        return [f"{label}: {value or repr('')}" for label, value in filters if value is not None]

    def to_json(self) -> dict[str, Any]:
        return {
            name: value.isoformat() if isinstance(value, datetime) else value
            for name, value in asdict(self).items()
            if value is not None and name != "problem"  # "" and () are filters too.
        }

    @classmethod
    def from_json(cls, values: Mapping[str, Any]) -> Selection:
        data = dict(values)
        for name in ("since", "until"):
            if name in data:
                data[name] = datetime.fromisoformat(data[name])
        for name in ("tasks", "seqs"):
            if name in data:
                data[name] = tuple(data[name])
        return cls(**data)


def _any_queue(queues: Sequence[str]) -> Q:
    """Return a condition that matches every row, so that indexes on the queue can be used."""
    return Q(queue__in=queues) if len(queues) < MAX_QUEUES else Q()


def _period(column: str, params: Mapping[str, str]) -> tuple[datetime | None, datetime | None]:
    """Return the start and the exclusive end that the date filter and date hierarchy select."""
    given = {part: params[key] for part in _DATE_LOOKUPS if (key := f"{column}__{part}") in params}
    starts = [parse_datetime(given.pop("gte"))] if "gte" in given else []
    ends = [parse_datetime(given.pop("lt"))] if "lt" in given else []
    if given:
        if list(given) != ["year", "month", "day"][: len(given)]:
            raise ValueError("The date is incomplete.")
        year, month, day = (int(given.get(part, 1)) for part in ("year", "month", "day"))
        start = parse_datetime(f"{year}-{month:02}-{day:02}")
        starts.append(start)
        if "day" in given:
            ends.append(start + timedelta(days=1))
        elif "month" in given:
            ends.append((start + timedelta(days=31)).replace(day=1))
        else:
            ends.append(start.replace(year=year + 1))
    return max(starts, default=None), min(ends, default=None)


def parse_datetime(text: str) -> datetime:
    """Parse a timestamp that every database and time zone supports, or raise ValueError."""
    value = dateparse.parse_datetime(text) or dateparse.parse_datetime(f"{text} 00:00")
    if value is None or not 1970 <= value.year < 9000:
        raise ValueError("The date must be valid and between the years 1970 and 8999.")
    if settings.USE_TZ:
        return timezone.make_aware(value) if timezone.is_naive(value) else value
    zone = timezone.get_default_timezone()
    return timezone.make_naive(value, zone) if timezone.is_aware(value) else value
