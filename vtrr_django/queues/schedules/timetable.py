"""When a schedule is due: a cron expression in a time zone, or an interval."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Final
from zoneinfo import ZoneInfo

from vtrr_django.domain.values import MAX_DELAY, check_seconds, describe
from vtrr_django.exceptions import ValidationError

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

_NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}

_FIELDS: Final = (
    ("minute", 60, "minutes"),
    ("hour", 24, "hours"),
    ("day of month", 31, "days"),
    ("month", 12, None),
    ("weekday", 7, "days"),
)
"""Each field's name, its number of values, and its unit in a timedelta."""

_UNTIL_SUNDAY: Final = re.compile(
    r"\b(mon|tue|wed|thu|fri|sat|0*[1-7])-(?:sun|0+)\b", re.IGNORECASE
)


@dataclass(frozen=True)
class Timetable:
    """Either ``cron`` or ``every``. Intervals count from the epoch, so all workers agree."""

    cron: str = ""
    every: timedelta = timedelta()

    @classmethod
    def of(cls, cron: object, every: object) -> Timetable:
        """Validate the arguments of ``Queue.schedule()``."""
        if (cron is None) == (every is None):
            raise ValidationError("cron", "Specify either cron or every.")
        if isinstance(every, str):
            raise ValidationError(
                "every", f"Must be seconds or a timedelta, not {describe(every)}."
            )
        if every is not None:
            return cls(every=timedelta(seconds=check_seconds(every, "every", 1, MAX_DELAY)))
        fields = _NICKNAMES.get(cron.strip().lower(), cron).split() if isinstance(cron, str) else []
        if len(fields) != 5:
            raise ValidationError(
                "cron",
                'Must be a string of five fields, such as "30 3 * * mon-fri", not '
                f"{describe(cron)}. For less than a minute, use every.",
            )
        try:
            from cronsim import CronSim, CronSimError  # noqa: PLC0415 - it is optional
        except ImportError:
            raise ValidationError(
                "cron", 'Install cronsim with "pip install cronsim" (the vtrr-django[cron] extra).'
            ) from None
        try:
            next(CronSim(_for_cronsim(" ".join(fields)), _EPOCH))
        except (CronSimError, StopIteration) as error:
            problem = str(error) or "It is never due"
            raise ValidationError("cron", f"{describe(cron)} is invalid. {problem}.") from None
        _check_steps(fields)
        return cls(cron=" ".join(fields))

    def first(self, after: datetime, zone: str) -> datetime:
        """Return the first due time after a timestamp, in UTC."""
        if not self.cron:
            return _EPOCH + ((after - _EPOCH) // self.every + 1) * self.every
        from cronsim import CronSim  # noqa: PLC0415

        # In a repeated hour, cronsim can return a time from the first pass.
        times = CronSim(_for_cronsim(self.cron), after.astimezone(ZoneInfo(zone)))
        return next(due for time in times if (due := time.astimezone(UTC)) > after)

    def newest(self, after: datetime, until: datetime, zone: str) -> datetime | None:
        """Return the last due time in ``(after, until]``, if there is one.

        This bisects, because iterating backwards treats daylight saving changes differently.
        """
        found = None
        while (due := self.first(after, zone)) <= until:
            found = after = due
            if (later := self.first(middle := due + (until - due) / 2, zone)) <= until:
                found = after = later
            else:
                until = middle
        return found


def _check_steps(fields: list[str]) -> None:
    """Refuse a step such as ``*/90``, which cron restarts every hour instead of carrying over."""
    for (name, size, unit), field in zip(_FIELDS, fields, strict=True):
        for term in field.split(","):
            if (step := int(term.partition("/")[2] or 1)) > size:
                interval = f", or replace cron with every=timedelta({unit}={step})" if unit else ""
                raise ValidationError(
                    "cron",
                    f"{describe(term)} would only match its first value, because the step exceeds "
                    f"the range of the {name} field. Use a step of at most {size}{interval}.",
                )


def _for_cronsim(cron: str) -> str:
    """Write Sunday as 7 where it ends a range, because cronsim reads "sat-sun" as 6 to 0."""
    others, _, weekdays = cron.rpartition(" ")
    return " ".join([others, _UNTIL_SUNDAY.sub(r"\1-7", weekdays)])


def check_zone(value: object, path: str) -> str:
    """Return the name of a time zone, or "" for None and ""."""
    name = "" if value is None else str(value)
    if name and not is_zone(name):
        raise ValidationError(
            path, f'Must be a time zone such as "Europe/Berlin", not {describe(value)}.'
        )
    return name


@lru_cache(maxsize=1024)
def is_zone(name: str) -> bool:
    """Return whether this machine has a time zone with that name."""
    try:
        ZoneInfo(name)
    except (KeyError, OSError, ValueError):
        return False
    return True
