"""The table of a queue's partitions: searched, sorted and paged by its address."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from django.core.paginator import Page, Paginator
from django.utils.safestring import SafeString
from django.utils.translation import gettext_lazy, ngettext

from vtrr_django.admin.buttons import pause_button
from vtrr_django.admin.links import Button, with_query
from vtrr_django.admin.markup import NOTHING, duration, number, percent, state_label
from vtrr_django.admin.tenant_hints import did_you_mean
from vtrr_django.admin.tenants import DEFAULT_SORT, SORTS, Row, matching, ordered
from vtrr_django.admin.visit import Visit
from vtrr_django.queues.tenant_lookup import closest_key

PER_PAGE: Final = 50

_COLUMNS: Final = (
    ("key", gettext_lazy("Tenant"), gettext_lazy("Sort by tenant key")),
    ("ready", gettext_lazy("Ready"), gettext_lazy("Jobs that are due and waiting for a worker")),
    ("", gettext_lazy("Scheduled"), gettext_lazy("Jobs that are due later")),
    (
        "leased",
        gettext_lazy("Running / limit"),
        gettext_lazy("Running jobs and the concurrency limit"),
    ),
    ("", gettext_lazy("State"), ""),
    (
        "share",
        gettext_lazy("Share"),
        gettext_lazy("The tenant's share of the queue, relative to other tenants"),
    ),
    ("oldest", gettext_lazy("Oldest ready job"), gettext_lazy("Age of the oldest ready job")),
    (
        "p95",
        gettext_lazy("Wait p50 / p95"),
        gettext_lazy("Median and 95th percentile wait time in the last hour"),
    ),
    (
        "lag",
        gettext_lazy("Lead"),
        gettext_lazy("Extra service received, in virtual time. Lower values run first."),
    ),
    (
        "seconds",
        gettext_lazy("Worker time / fair share"),
        gettext_lazy("Worker time used in the last hour, and the tenant's fair share of it"),
    ),
)


@dataclass(frozen=True, kw_only=True, slots=True)
class Head:
    """The head of a column; ``sorted`` is what ``aria-sort`` says."""

    label: str
    about: str
    url: str = ""
    sorted: str = ""


@dataclass(frozen=True, kw_only=True, slots=True)
class Line:
    """A partition as a line of the table."""

    key: str | SafeString
    url: str
    state: str
    state_label: str
    cells: Sequence[str | SafeString]
    button: Button | None


class PartitionTable:
    """What the address asks for: ``q`` searches, ``o`` sorts, ``p`` is the page."""

    def __init__(self, visit: Visit, rows: Sequence[Row]) -> None:
        asked = visit.request.GET
        self._visit = visit
        self.searched = asked.get("q", "")
        sort = asked.get("o", "")
        self._sort = sort if sort.removeprefix("-") in SORTS else DEFAULT_SORT
        self._rows = ordered(rows, self._sort)

    @property
    def tenant_keys(self) -> list[str]:
        """The keys whose names must be loaded first. A search needs all of them."""
        return [row.key for row in (self._rows if self.searched else self.page.object_list)]

    @cached_property
    def page(self) -> Page[Row]:
        """The requested page of matching tenants."""
        rows = self._rows
        if self.searched:
            rows = matching(rows, self.searched, self._visit.names)
        return Paginator(rows, PER_PAGE).get_page(self._visit.request.GET.get("p"))

    @property
    def suggestion(self) -> str:
        """A sentence that suggests the key closest to the search term, or ""."""
        return did_you_mean(closest_key(self.searched, self.tenant_keys))

    @property
    def total(self) -> int:
        """How many partitions match."""
        return self.page.paginator.count

    @property
    def counted(self) -> str:
        """How many match, in words."""
        return ngettext("%(count)s tenant", "%(count)s tenants", self.total) % {
            "count": number(self.total)
        }

    @property
    def heads(self) -> list[Head]:
        """The heads of the columns; those that sort lead to it."""
        return [self._head(sort, str(label), str(about)) for sort, label, about in _COLUMNS]

    def _head(self, sort: str, label: str, about: str) -> Head:
        if not sort:
            return Head(label=label, about=about)
        current = self._sort.removeprefix("-") == sort
        descending = self._sort.startswith("-")
        first = sort if sort == "key" else f"-{sort}"
        other = sort if descending else f"-{sort}"
        direction = "descending" if descending else "ascending"
        return Head(
            label=label,
            about=about,
            url=self._address(o=other if current else first),
            sorted=direction if current else "none",
        )

    def _address(self, **asked: str) -> str:
        query = {"o": self._sort, "q": self.searched} | asked
        if query["o"] == DEFAULT_SORT:
            del query["o"]
        kept = {name: value for name, value in query.items() if value}
        path = self._visit.links.to("detail", self._visit.queue.name)
        return with_query(path, kept) + "#partitions"

    @property
    def sort(self) -> str:
        """How it is sorted, for the form that searches."""
        return self._sort

    @property
    def pages(self) -> list[tuple[str, str]]:
        """The numbers of pages and their addresses; "" for this one and for those left out."""
        paginator = self.page.paginator
        shown: list[tuple[str, str]] = []
        for one in paginator.get_elided_page_range(self.page.number, on_each_side=2, on_ends=1):
            here = one in (paginator.ELLIPSIS, self.page.number)
            shown.append((str(one), "" if here else self._address(p=str(one))))
        return shown

    @property
    def lines(self) -> list[Line]:
        """The partitions of the page."""
        return [self._line(row) for row in self.page.object_list]

    def _line(self, row: Row) -> Line:
        visit, stats = self._visit, row.stats
        name = visit.queue.name
        return Line(
            key=visit.names.html(row.key),
            url=visit.links.partition(name, row.key),
            state=row.state,
            state_label=state_label(row.state),
            cells=[
                number(stats.ready),
                number(stats.scheduled),
                f"{number(stats.leased)} / {'∞' if stats.limit is None else number(stats.limit)}",
                number(stats.share),
                duration(row.oldest_wait),
                pair(duration(row.wait(0.5)), duration(row.p95)),
                number(round(stats.lag, 2)),
                pair(percent(row.used), percent(row.due)),
            ],
            button=pause_button(visit, name, stats),
        )


def pair(first: str, second: str) -> str:
    """Return ``3 / 5``, or what there is of the two."""
    return first if second == NOTHING else f"{first} / {second}"
