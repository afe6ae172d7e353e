"""Search, sort and paginate a queue's tenants. They may come from Redis, so this uses lists."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, Final

from django.core.paginator import Page, Paginator
from django.utils.html import format_html
from django.utils.translation import gettext, ngettext

from vtrr_django.admin import markup
from vtrr_django.admin.markup import EMPTY, duration, number, percent
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.admin.queues.tenant_rows import TenantRow, tenant_badge
from vtrr_django.queues.reports.tenant_lookup import closest_key
from vtrr_django.queues.stats.forecast import Forecast

PER_PAGE: Final = 50
DEFAULT_ORDER: Final = "-ready"
SORT_KEYS: Final[Mapping[str, Callable[[TenantRow], Any]]] = {
    "key": lambda row: row.key,
    "ready": lambda row: row.backlog,
    "leased": lambda row: row.stats.leased,
    "errors": lambda row: row.last_hour.retried + row.last_hour.failed,
    "share": lambda row: row.stats.share,
    "oldest": lambda row: row.oldest_wait,
    "p95": lambda row: row.wait(0.95),
    "lag": lambda row: row.stats.lag,
    "seconds": lambda row: row.last_hour.worker_seconds,
}
FAIRNESS_SORT_KEYS: Final = ("share", "p95", "lag", "seconds")


def sort_rows(rows: Iterable[TenantRow], order: str) -> list[TenantRow]:
    """Sort by a name in ``SORT_KEYS``, descending with "-". Missing values always come last."""
    get_value = SORT_KEYS[order.removeprefix("-")]
    pairs = [(get_value(row), row) for row in rows]
    known = sorted((pair for pair in pairs if pair[0] is not None), key=lambda pair: pair[1].key)
    known.sort(key=lambda pair: pair[0], reverse=order.startswith("-"))
    return [row for _, row in known] + [row for value, row in pairs if value is None]


class TenantTable:
    """The table for the query parameters ``q`` (search), ``o`` (order) and ``p`` (page).

    It has the fairness columns with ``tab=fairness``, or if it is sorted by one of them.
    """

    def __init__(
        self, view: QueueView, rows: Sequence[TenantRow], forecast: Forecast | None
    ) -> None:
        self._view = view
        self._forecast = forecast
        self.query = view.request.GET.get("q", "")
        order = view.request.GET.get("o", "")
        self.order = order if order.removeprefix("-") in SORT_KEYS else DEFAULT_ORDER
        self._rows = sort_rows(rows, self.order)
        self.shows_fairness = (
            view.request.GET.get("tab") == "fairness"
            or self.order.removeprefix("-") in FAIRNESS_SORT_KEYS
        )
        self.has_rates = any(row.stats.rate for row in rows)

    @property
    def tenant_keys(self) -> list[str]:
        """The keys whose names must be loaded first. A search needs all of them."""
        return [row.key for row in (self._rows if self.query else self.page)]

    @cached_property
    def page(self) -> Page[TenantRow]:
        rows = self._rows
        if self.query:
            by_key = {row.key: row for row in rows}
            rows = [by_key[key] for key in self._view.names.search(by_key, self.query)]
        return Paginator(rows, PER_PAGE).get_page(self._view.request.GET.get("p"))

    def suggestion(self) -> str:
        return markup.did_you_mean(closest_key(self.query, self.tenant_keys))

    def summary(self) -> str:
        count = self.page.paginator.count
        return ngettext("%s tenant", "%s tenants", count) % number(count)

    def page_range(self) -> Iterable[int | str]:
        return self.page.paginator.get_elided_page_range(
            self.page.number, on_each_side=2, on_ends=1
        )

    def rows(self) -> Iterator[dict[str, Any]]:
        view = self._view
        for row in self.page:
            stats = row.stats
            yield {
                "stats": stats,
                "name": view.names.html(row.key),
                "label": gettext("Tenant %(tenant)s") % {"tenant": view.names.text(row.key)},
                "url": view.links.tenant(view.queue.name, row.key),
                "state": tenant_badge(stats, row.set_aside),
                "ready": number(stats.ready),
                "set_aside": _set_aside_text(row),
                "cells": self._fairness_cells(row) if self.shows_fairness else self._job_cells(row),
            }

    def _job_cells(self, row: TenantRow) -> list[str]:
        stats = row.stats
        return [
            number(stats.scheduled),
            _pair(number(stats.leased), "∞" if stats.limit is None else number(stats.limit)),
            duration(row.oldest_wait),
            markup.time_left(self._forecast.estimate(row.key) if self._forecast else None),
            _pair(number(row.last_hour.retried), number(row.last_hour.failed)),
        ]

    def _fairness_cells(self, row: TenantRow) -> list[str]:
        return [
            *([row.stats.rate or "∞"] if self.has_rates else []),
            number(row.stats.share),
            _pair(duration(row.wait(0.5)), duration(row.wait(0.95))),
            _pair(percent(row.used), percent(row.fair_share)),
            number(round(row.stats.lag, 2)),
        ]


def _set_aside_text(row: TenantRow) -> str:
    if row.set_aside is None or not (count := row.set_aside.counts[row.key]):
        return ""
    if count < row.set_aside.at_most(row.stats):
        return gettext("+ at least %s paused") % number(count)
    return gettext("+ %s paused") % number(count)


def _pair(first: str, second: str) -> str:
    """Return ``first / second``, which can only break after the slash."""
    if second == EMPTY:
        return first
    return format_html('<span class="vtrr-half">{} /</span> <span>{}</span>', first, second)
