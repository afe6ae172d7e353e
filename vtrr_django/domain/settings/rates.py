"""Rates, and the token bucket that enforces them. The Redis engine repeats the formulas in Lua.

A bucket is one timestamp, ``empty_at``. It has gained a token for every interval since then, up to
the burst. The timestamp doesn't depend on the rate, so a new rate applies immediately. It is None
if the bucket was never used. Times are microseconds since the epoch.
"""

from __future__ import annotations

import math
import re
from dataclasses import dataclass, field, replace
from fractions import Fraction
from functools import lru_cache
from typing import Final

from vtrr_django.domain.values import describe
from vtrr_django.exceptions import ValidationError

SECOND: Final = 1_000_000

MAX_WAIT: Final = 60 * SECOND
"""A longer wait is checked again after this time, because the settings may have changed."""

MAX_REFILL: Final = 31 * 24 * 3600 * SECOND
"""The longest time that a bucket may need to fill."""

MAX_RATE_LENGTH: Final = 64

UNITS: Final = {
    "ms": (SECOND // 1000, "millisecond milliseconds"),
    "s": (SECOND, "sec secs second seconds"),
    "m": (60 * SECOND, "min mins minute minutes"),
    "h": (3600 * SECOND, "hr hrs hour hours"),
    "d": (24 * 3600 * SECOND, "day days"),
    "w": (7 * 24 * 3600 * SECOND, "week weeks"),
}
SHORT_UNITS: Final = {
    name: short for short, (_, names) in UNITS.items() for name in (short, *names.split())
}
_INTEGER = r"(?:[1-9][0-9]{0,2}(?:[,_][0-9]{3}){1,2}|[0-9]{1,9})"
_NUMBER = rf"{_INTEGER}(?:\.[0-9]{{1,6}})?"
_RATE = re.compile(
    rf"(?P<count>{_NUMBER}) ?(?:jobs? ?)?(?:/|per) ?(?P<periods>{_NUMBER})? ?(?P<unit>[a-z]+)"
    rf"(?:[ ,;]+burst ?[=:]? ?(?P<burst>{_INTEGER}))?"
)
_BY_WEIGHT = re.compile(r"[ ,;]+by[ _-]weight\b")
_POINT_OR_THOUSANDS = re.compile(r"(?<![0-9])[1-9][0-9]{0,2}\.[0-9]{2}0(?![0-9])")
"""Matches "10.000" and "1.500", whose final zero would be pointless in a decimal fraction."""


@dataclass(frozen=True, slots=True)
class Rate:
    """A rate such as "5/s": ``burst`` tokens at once, then one per ``interval`` microseconds.

    A job spends one token, unless the rate is by weight. ``tokens_per_weight`` is then 1, or less
    if ``interval`` was rounded up, which would waste much of a rate of millions per minute.
    ``period`` is the time after the slash, in microseconds.
    """

    text: str
    interval: int
    burst: int
    tokens_per_weight: Fraction | None = None
    period: int = field(default=0, compare=False, repr=False)

    def __str__(self) -> str:
        return self.text

    @property
    def refill(self) -> int:
        return self.burst * self.interval

    @property
    def by_weight(self) -> bool:
        return self.tokens_per_weight is not None

    def cost(self, weight: int) -> int:
        """Return the number of tokens that a job spends."""
        if self.tokens_per_weight is None:
            return 1
        return min(math.ceil(weight * self.tokens_per_weight), MAX_REFILL // self.interval)

    def tokens(self, empty_at: int | None, now: int) -> int:
        """Return how many jobs may start if the bucket was empty at ``empty_at`` (microseconds)."""
        return max(0, (now - self.spend(empty_at, now, 0)) // self.interval)

    def spend(self, empty_at: int | None, now: int, count: int) -> int:
        """Return when the token bucket counts as empty, in microseconds, after ``count`` starts."""
        return max(empty_at or 0, now - self.refill) + count * self.interval

    def refund(self, empty_at: int, held: int, count: int) -> int:
        """Return the token bucket's new ``empty_at`` time after putting ``count`` tokens back.

        Subtract the ``held`` microseconds since they were spent, as the bucket may have been full.
        """
        return empty_at - max(0, count * self.interval - held)

    def available_at(self, empty_at: int | None) -> int:
        """Return when a job may start, in Unix microseconds, given when the bucket was empty."""
        return 0 if empty_at is None else empty_at + self.interval


def check_rate(value: object, path: str) -> Rate | None:
    """Return a tenant's rate, which is like a queue's but cannot be by weight."""
    rate = check_queue_rate(value, path)
    if rate is not None and rate.by_weight:
        raise ValidationError(
            path,
            "A tenant's rate counts jobs, so it cannot be \"by weight\". Use that in the queue's "
            "RATE, which tenants divide by their shares.",
        )
    return rate


def check_queue_rate(value: object, path: str) -> Rate | None:
    """Return a rate that is given as text, such as "100/m" or "10 per 5 seconds, burst 1"."""
    if value is None or isinstance(value, Rate):
        return value
    rate = _parse(value, path)
    if spellings := _spellings(rate, str(value)):
        raise ValidationError(path, f"{describe(value)} is ambiguous. Write {spellings}.")
    return rate


def _spellings(rate: Rate, given: str) -> str:
    """Return how to write each meaning of an ambiguous rate, or "" if it has only one."""
    if _POINT_OR_THOUSANDS.search(rate.text):
        large = _POINT_OR_THOUSANDS.sub(lambda number: number[0].replace(".", ""), rate.text)
        small = _POINT_OR_THOUSANDS.sub(lambda number: f"{float(number[0]):g}", rate.text)
        return f"{large} or {small}"
    if re.search(r"M\b", given):
        days = 30 * rate.period / UNITS["m"][0]
        monthly = re.sub("/[^ ]+", f"/{days:g}d", rate.text)
        return f"{rate.text} for minutes or {monthly} for months"
    return ""


def _parse(value: object, path: str) -> Rate:
    given = " ".join(value.lower().split()) if isinstance(value, str) else ""
    given, by_weight = _BY_WEIGHT.subn("", given, count=1)
    match = _RATE.fullmatch(re.sub(" ?tokens?", "", given) if by_weight else given)
    if match is None or match["unit"] not in SHORT_UNITS:
        hint = ""
        if by_weight or "token" in given or "weight" in given:
            hint = ' A queue\'s RATE in tokens looks like "60000/m by weight".'
        raise ValidationError(
            path,
            'Must be a rate such as "5/s", "100 per minute", "10/5s" or "100/m burst 20", not '
            f"{describe(value)}. The units are ms, s, m, h, d and w.{hint}",
        )
    count, periods, burst = (
        re.sub("[,_]", "", match[name] or "") for name in ("count", "periods", "burst")
    )
    if any(number and not float(number) for number in (count, periods, burst)):
        raise ValidationError(
            path,
            f"Must not contain 0, as {describe(value)} does. Use None for no limit, or pause the "
            "tenant or queue to stop its jobs.",
        )
    unit = SHORT_UNITS[match["unit"]]
    period = Fraction(periods or 1) * UNITS[unit][0]
    interval = period / Fraction(count)
    text = f"{count}/{'' if periods == '1' else periods}{unit}" + (burst and f" burst {burst}")
    rate = Rate(text, math.ceil(interval), int(burst or math.ceil(SECOND / interval)))
    if by_weight:
        scale = interval / rate.interval
        rate = Rate(f"{text} by weight", rate.interval, math.ceil(rate.burst * scale), scale)
    rate = replace(rate, period=round(period))
    if (interval < 1 and not by_weight) or rate.refill > MAX_REFILL:
        raise ValidationError(
            path,
            f"{describe(value)} is out of range. A rate must be at most 1,000,000 per second, and "
            "must allow its burst within 31 days.",
        )
    return rate


@lru_cache(maxsize=1024)
def stored_rate(text: str | None) -> Rate | None:
    """Parse a rate from a store. A corrupt one counts as missing, so it blocks no other tenant.

    Releases up to 0.6.0 stored rates such as "10.000/d", whose point still marks decimals.
    """
    try:
        return check_rate(_parse(text, "rate") if text else None, "rate")
    except ValidationError:
        return None
