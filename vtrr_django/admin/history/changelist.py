"""The change list for completed and failed jobs, which never counts or scans the whole table."""

from __future__ import annotations

from collections.abc import Mapping
from copy import copy
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from typing import Any, Final

from django.contrib import messages
from django.contrib.admin.options import IncorrectLookupParameters
from django.contrib.admin.utils import quote
from django.contrib.admin.views.main import ERROR_FLAG, PAGE_VAR, SEARCH_VAR, ChangeList
from django.core.exceptions import PermissionDenied
from django.core.paginator import Paginator
from django.db.models.functions import Left
from django.http import HttpRequest
from django.utils.translation import gettext_lazy

from vtrr_django.admin import markup
from vtrr_django.admin.arguments import MAX_PAYLOAD_LENGTH
from vtrr_django.admin.history.pagination import Position, newest_window
from vtrr_django.admin.history_queries import HistoryModel, all_rows, queue_spans, recent_names
from vtrr_django.admin.links import Links, admin_url, job_key
from vtrr_django.admin.markup import REASON_LENGTH, number
from vtrr_django.admin.permissions import SEE_PAYLOADS, has_perm
from vtrr_django.admin.search import MESSAGE_VAR, Selection
from vtrr_django.admin.tenant_names import TenantNames
from vtrr_django.models import FailedJob
from vtrr_django.queues.declared import declared_queues

BEFORE_VAR: Final = "before"
INVALID_FILTER: Final = gettext_lazy(
    "The URL contained an invalid filter, so the list is not filtered."
)

MAX_YEARS: Final = 50


@dataclass(frozen=True, slots=True)
class DateRange:
    """A stand-in for the queryset in the ``date_hierarchy`` template tag.

    ``QuerySet.datetimes()`` scans the table. This offers every date from ``first`` to ``last``.
    """

    first: datetime
    last: datetime
    params: Mapping[str, str]

    def aggregate(self, **kwargs: Any) -> dict[str, datetime]:
        return {"first": self.first, "last": self.last}

    def datetimes(self, field_name: str, kind: str) -> list[date]:
        first, last = markup.local(self.first).date(), markup.local(self.last).date()
        if kind == "year":
            return [date(year, 1, 1) for year in range(first.year, last.year + 1)[-MAX_YEARS:]]
        # Django preselects the year and the month if there is only one.
        year = int(self.params.get(f"{field_name}__year", first.year))
        if kind == "month":
            months = (date(year, month, 1) for month in range(1, 13))
            return [month for month in months if first.replace(day=1) <= month <= last]
        month = int(self.params.get(f"{field_name}__month", first.month))
        days = (date(year, month, 1) + timedelta(days=n) for n in range(31))
        return [day for day in days if day.month == month and first <= day <= last]


def parse_query(model: HistoryModel, request: HttpRequest) -> tuple[Selection, Position | None]:
    """Return a list's filters and its starting position, or raise ValueError."""
    params = request.GET.dict()
    selection = Selection.from_params(model, params)
    if selection.message is not None and not has_perm(request, SEE_PAYLOADS):
        raise PermissionDenied
    before = Position.parse(params[BEFORE_VAR]) if BEFORE_VAR in params else None
    if before is not None and before.at is None and selection.sorted_by_time:
        raise ValueError("The 'before' parameter must include a timestamp.")
    return selection.resolve_tenant(model), before


class HistoryChangeList(ChangeList):
    """A page of finished jobs, newest first."""

    model: Any

    def __init__(self, request: HttpRequest, model: Any, *args: Any, **kwargs: Any) -> None:
        try:
            selection, self.before = parse_query(model, request)
        except ValueError as error:
            raise IncorrectLookupParameters(str(error)) from error
        if ERROR_FLAG in request.GET and request.method == "GET":
            messages.warning(request, INVALID_FILTER)
        alias, configured = selection.database, declared_queues()
        self.other_queues = [q.name for q in configured.values() if q.config.database != alias]
        self.spans = queue_spans(model, alias)
        tasks, error_classes = recent_names(model, alias, selection.queue)
        self._see_payloads = has_perm(request, SEE_PAYLOADS)
        self.selection = selection.resolve_search(
            model, tasks, list(self.spans), messages=self._see_payloads
        )
        self.is_tenant_name = bool(selection.term and not self.selection.term)
        queues = {*configured, *self.spans}
        self.filter_choices = {"queue": queues, "task": tasks, "error_class": error_classes}
        # With a tenant filter, every row has this key and needs no second lookup.
        self.tenant_names = TenantNames([self.selection.partition])
        request.vtrr_changelist = self  # type: ignore[attr-defined]
        super().__init__(request, model, *args, **kwargs)
        self.search_urls = self._search_urls(Links(request, self.model_admin.admin_site))

    def _search_urls(self, links: Links) -> dict[str, str]:
        """Return each queue's page that also searches arguments and Celery task IDs."""
        queue, key, term = self.selection.queue, self.selection.partition, self.selection.term
        names = [name for name in declared_queues() if term and queue in (None, name)]
        return {name: url for name in names if (url := links.search(name, key, q=term))}

    @property
    def messages_url(self) -> str:
        """A link that searches error messages, if the term was taken as an ID, a key or a name."""
        term = self.query.strip() if self.is_tenant_name else self.selection.term.strip()
        is_key = self.model is FailedJob and term and not self.selection.search_errors
        if not (is_key and self._see_payloads):
            return ""
        return super().get_query_string({MESSAGE_VAR: term, SEARCH_VAR: None}, [BEFORE_VAR])

    @property
    def tenant(self) -> str:
        return self.tenant_names.html(self.selection.partition or "")

    @property
    def has_matches_to_requeue(self) -> bool:
        is_search = self.selection.term.strip() or self.selection.message or self.is_tenant_name
        return bool(self.model is FailedJob and is_search and self.result_count)

    def get_filters_params(self, params: Any = None) -> Any:
        params = super().get_filters_params(params)
        params.pop(BEFORE_VAR, None)
        return params

    def get_query_string(self, new_params: Any = None, remove: Any = None) -> str:
        if PAGE_VAR not in (new_params or ()):  # The position doesn't apply to other filters.
            remove = [*(remove or ()), BEFORE_VAR]
        if self.is_tenant_name:
            tenant = {"partition": self.selection.partition, SEARCH_VAR: None}
            new_params = tenant | (new_params or {})
        return super().get_query_string(new_params, remove)

    def get_queryset(self, request: HttpRequest, exclude_parameters: Any = None) -> Any:
        self.params.pop(BEFORE_VAR, None)
        if "partition" in self.params and (key := self.selection.partition) is not None:
            # Links and forms get the key, even if the URL has a name.
            self.params["partition"], self.filter_params["partition"] = key, [key]
        filters = self.get_filters(request)
        self.filter_specs, self.has_filters, _, _, self.has_active_filters = filters
        self.clear_all_filters_qs = self.get_query_string(remove=self.get_filters_params())
        return self.selection.rows(self.model, list(self.spans)).order_by("-seq")

    def get_results(self, request: HttpRequest) -> None:
        rows = self.queryset.order_by()
        seqs, older, scanned = newest_window(self.selection, rows, self.before, list(self.spans))
        self.paginator = Paginator(seqs, self.list_per_page)
        page = self.paginator.get_page(self.page_num)  # An action may have emptied the last page.
        self.page_num, self.result_list = page.number, self._load_rows(list(page))
        # Equal counts hide the search form's total, which would be incomplete.
        self.result_count = self.full_result_count = len(seqs)
        self.show_full_result_count = self.show_all = self.can_show_all = False
        self.show_admin_actions = True
        self.multi_page = self.result_count > self.list_per_page
        self.listed = number(len(seqs))
        self.scanned = number(scanned) if scanned else ""
        self.older_url = self.get_query_string({BEFORE_VAR: str(older)}) if older else ""

    def _load_rows(self, seqs: list[int]) -> list[Any]:
        rows = all_rows(self.model, self.selection.database).defer("payload")
        if self._see_payloads:
            rows = rows.annotate(payload_start=Left("payload", MAX_PAYLOAD_LENGTH + 1))
        if self.model is FailedJob:
            rows = rows.annotate(reason_start=Left("reason", REASON_LENGTH + 1))
            rows = rows.defer("reason", "traceback")
        by_seq = rows.in_bulk(seqs)
        self.tenant_names.load(row.partition_key for row in by_seq.values())
        for row in by_seq.values():
            row.tenant_names = self.tenant_names
        return [by_seq[seq] for seq in seqs if seq in by_seq]

    def for_date_hierarchy(self) -> ChangeList | None:
        """Return a copy for the ``date_hierarchy`` tag, or None if there are no dates."""
        queue = self.selection.queue
        times = [at for name, span in self.spans.items() if queue in (None, name) for at in span]
        if not times or not self.date_hierarchy:
            return None
        changelist = copy(self)
        changelist.queryset = DateRange(min(times), max(times), self.params)
        return changelist

    def url_for_result(self, result: Any) -> str:
        key = quote(job_key(result.queue, result.id))
        return admin_url(self.model_admin.admin_site, f"{self.opts.model_name}_change", key)
