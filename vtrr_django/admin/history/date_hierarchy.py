"""Supply the dates for Django's date hierarchy without reading every row."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from typing import Any, Final

from vtrr_django.admin import markup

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
