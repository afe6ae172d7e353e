"""Format numbers, times and untrusted names for display. None is shown as a dash."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from itertools import groupby
from operator import itemgetter
from typing import Final

from django.utils import timezone
from django.utils.formats import get_format, number_format
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.translation import gettext, gettext_lazy, ngettext

from vtrr_django.domain.estimates import Estimate
from vtrr_django.queues.stats import durations
from vtrr_django.queues.stats.reader import MAX_HISTORY_COUNT

MAX_NAME_LENGTH: Final = 48
REASON_LENGTH: Final = 200

EMPTY: Final = "–"

NO_KEY: Final = '""'
"""The displayed key of jobs without a tenant."""

_STATES: Final = {
    "ready": gettext_lazy("Ready"),
    "scheduled": gettext_lazy("Scheduled"),
    "leased": gettext_lazy("Running"),
    "running": gettext_lazy("Running"),
    "unfinished": gettext_lazy("Unfinished"),
    "failed": gettext_lazy("Failed"),
    "completed": gettext_lazy("Completed"),
    "paused": gettext_lazy("Paused"),
    "task_paused": gettext_lazy("Task paused"),
    "waiting": gettext_lazy("Waiting"),
    "at_limit": gettext_lazy("At limit"),
    "rate_limited": gettext_lazy("Rate limited"),
    "idle": gettext_lazy("Idle"),
    "unavailable": gettext_lazy("Unavailable"),
    "no_workers": gettext_lazy("No workers"),
    "blocked": gettext_lazy("Blocked"),
    "active": gettext_lazy("Active"),
    "locked": gettext_lazy("Waiting for a lock"),
    "expired": gettext_lazy("Lease expired"),
    "overdue": gettext_lazy("Overdue"),
    "stop_requested": gettext_lazy("Stop requested"),
    "stopped": gettext_lazy("Stopped"),
    "cancelling": gettext_lazy("Cancelling"),
    "cancelled": gettext_lazy("Cancelled"),
    "finished": gettext_lazy("Finished"),
}
_STATE_CLASSES: Final = {
    **dict.fromkeys(["unavailable", "no_workers", "failed", "overdue", "expired"], "vtrr-is-bad"),
    **dict.fromkeys(["paused", "blocked", "stop_requested", "cancelling"], "vtrr-is-paused"),
    "task_paused": "vtrr-is-paused",
    "rate_limited": "vtrr-is-limited",
    **dict.fromkeys(["idle", "stopped", "cancelled"], "vtrr-is-idle"),
}

_PARTS: Final = re.compile(r"(?<=[._:])(?=\w)")  # The markup inside a name has none of these.

_JOINERS: Final = "\u200c\u200d"
_INVISIBLE_CHARS: Final = "\u034f\u115f\u1160\u17b4\u17b5\u2800\u3164\uffa0"
_INVISIBLE_CATEGORIES: Final = {"Cc", "Cf", "Co", "Cs", "Zl", "Zp", "Zs"}


def number(value: float | None) -> str:
    """Return ``1,234`` or ``0.5`` in the active language's format, or a dash."""
    if value is None:
        return EMPTY
    if not float(value).is_integer():
        value = float(f"{value:.12g}")  # This hides floating-point noise.
    return number_format(int(value) if float(value).is_integer() else value, force_grouping=True)


def capped_count(value: int | None) -> str:
    """Format a result of ``count_history()``, such as ``100,000+``."""
    if value is None or value <= MAX_HISTORY_COUNT:
        return number(value)
    return f"{number(MAX_HISTORY_COUNT)}+"


def state_label(state: str) -> str:
    """Return the translated label of a job's, tenant's or queue's state."""
    return str(_STATES[state])


def state_badge(state: str) -> str:
    """Return a state's label as coloured HTML."""
    css = _STATE_CLASSES.get(state, "")
    return format_html('<span class="vtrr-state {}">{}</span>', css, state_label(state))


def did_you_mean(key: str | None) -> str:
    """Return a sentence that suggests a key, or "" for None."""
    return "" if key is None else gettext("Did you mean “%(key)s”?") % {"key": plain_name(key)}


def listing(items: Sequence[str], total: int) -> str:
    """Return ``a, b`` or, if there are more than these, ``a, b and 3 more``."""
    joined, more = ", ".join(items), total - len(items)
    if more <= 0:
        return joined
    return ngettext("%(items)s and %(count)s more", "%(items)s and %(count)s more", more) % {
        "count": number(more),
        "items": joined,
    }


def shorten(text: str, max_length: int) -> str:
    """Truncate a long text, and add an ellipsis."""
    return f"{text[:max_length]}…" if len(text) > max_length else text


def truncate(text: str, max_length: int) -> str:
    """Truncate a long text, and add how many characters were left out."""
    more = len(text) - max_length
    if more <= 0:
        return text
    note = ngettext("… and %(count)s more character", "… and %(count)s more characters", more) % {
        "count": number(more)
    }
    return f"{text[:max_length]}\n{note}"


def percent(part: float | None) -> str:
    """Format a fraction, such as ``12 %``."""
    if part is None:
        return EMPTY
    if 0 < part < 0.01:
        return "< 1 %"
    return f"{part * 100:.0f} %"


def progress_bar(done: float, total: float | None) -> str:
    """Return a bar with ``3 / 10`` after it, or only the first number if there is no total."""
    if not total:
        return number(done)
    return format_html(
        '<span class="vtrr-progress"><progress value="{}" max="{}" aria-label="{}"></progress> '
        "{} / {}</span>",
        *(str(done), str(total), gettext("Progress"), number(done), number(total)),
    )


def duration(seconds: float | None) -> str:
    """Format seconds, such as ``3 min``."""
    if seconds is None:
        return EMPTY
    return durations.duration(seconds).replace(".", get_format("DECIMAL_SEPARATOR"))


def time_left(estimate: Estimate | None) -> str:
    """Return ``about 3 min``, with the estimated time as a tooltip."""
    if estimate is None:
        return EMPTY
    seconds = estimate.remaining.total_seconds()
    text = gettext("about %s") % duration(max(10, round(seconds, -1)))
    return _time_tag(estimate.finishes_at, text)


def seconds_between(earlier: datetime | None, later: datetime | None) -> float | None:
    """Return the non-negative difference, or None if either time is unknown."""
    if earlier is None or later is None:
        return None
    return max(0.0, (later - earlier).total_seconds())


def local(value: datetime) -> datetime:
    """Convert an aware datetime to the current time zone."""
    return value if timezone.is_naive(value) else timezone.localtime(value)


def clock(value: datetime) -> str:
    """Return ``17:05``."""
    return f"{local(value):%H:%M}"


def timestamp(value: datetime | None) -> str:
    """Return ``2026-11-30 17:05:09``, or a dash."""
    return EMPTY if value is None else f"{local(value):%Y-%m-%d %H:%M:%S}"


def elapsed_time(value: datetime | None, now: datetime | None) -> str:
    """Return the time since a timestamp, with the timestamp as a tooltip."""
    return EMPTY if value is None else _time_tag(value, duration(seconds_between(value, now)))


def _time_tag(value: datetime, text: str) -> str:
    return format_html(
        '<time datetime="{}" title="{}">{}</time>', value.isoformat(), timestamp(value), text
    )


def _from_now(value: datetime, now: datetime) -> str:
    """Return ``in 3 min`` or ``3 min ago``."""
    apart = duration(abs((value - now).total_seconds()))
    text = gettext("in {duration}") if value > now else gettext("{duration} ago")
    return text.format(duration=apart)


def relative_time(value: datetime | None, now: datetime | None) -> str:
    """Return a time relative to now, with the timestamp as a tooltip."""
    if value is None or now is None:
        return absolute_time(value)
    return _time_tag(value, _from_now(value, now))


def absolute_time(value: datetime | None, now: datetime | None = None) -> str:
    """Return a timestamp, followed by the relative time if ``now`` is given."""
    if value is None:
        return EMPTY
    shown = format_html('<time datetime="{}">{}</time>', value.isoformat(), timestamp(value))
    return shown if now is None else format_html("{} ({})", shown, _from_now(value, now))


def aware(value: datetime | None) -> datetime | None:
    """Make a ``DateTimeField`` value aware, even without ``USE_TZ``."""
    if value is None or timezone.is_aware(value):
        return value
    return timezone.make_aware(value, timezone.get_default_timezone()).astimezone(UTC)


def truncate_middle(text: str) -> str:
    """Shorten a long name by omitting its middle."""
    if len(text) <= MAX_NAME_LENGTH:
        return text
    half = MAX_NAME_LENGTH // 2
    return f"{text[:half]}…{text[1 - half :]}"


def escape_invisible(text: str) -> str:
    """Escape invisible and bidirectional characters, which could make two names look alike."""
    return "".join(shown for shown, _ in _characters(text))


def _characters(text: str) -> Iterator[tuple[str, bool]]:
    """Yield how each character is shown, and whether that is an escape."""
    last = len(text) - 1
    for at, char in enumerate(text):
        # Inside a word, joiners shape Persian letters and emoji.
        inside = 0 < at < last and text[at - 1] not in _JOINERS
        if char == " ":
            hidden = at in {0, last} or text[at - 1] == " "
            yield ("\N{OPEN BOX}" if hidden else char), hidden
        elif char in _JOINERS and inside:
            yield char, False
        elif char in _INVISIBLE_CHARS or unicodedata.category(char) in _INVISIBLE_CATEGORIES:
            yield char.encode("unicode-escape", "surrogatepass").decode(), True
        else:
            yield char, False


def _highlight_escapes(text: str) -> SafeString:
    def part(hidden: bool, shown: str) -> str:
        return format_html('<span class="vtrr-escape">{}</span>', shown) if hidden else shown

    runs = groupby(_characters(text), key=itemgetter(1))
    return format_html_join(
        "", "{}", ((part(hidden, "".join(char for char, _ in run)),) for hidden, run in runs)
    )


def name(text: str | None) -> str:
    """Return an untrusted name as HTML that is truncated, escaped and direction-isolated."""
    if not text:
        return EMPTY
    if len(text) <= MAX_NAME_LENGTH:
        return format_html('<bdi dir="auto">{}</bdi>', _highlight_escapes(text))
    return format_html(
        '<bdi dir="auto" title="{}">{}</bdi>',
        escape_invisible(text),
        _highlight_escapes(truncate_middle(text)),
    )


def long_name(text: str | None) -> SafeString:
    """Like ``name()``, but a line can break between the parts of a task, worker or error name."""
    shown = name(text)
    tag, end, rest = shown.partition(">")
    return SafeString(tag + end + _PARTS.sub("<wbr>", rest))


def clippable(html: str, text: str) -> SafeString:
    """Wrap HTML that a list may cut with an ellipsis, and add the whole text as a tooltip."""
    return format_html('<span class="vtrr-clip" title="{}">{}</span>', escape_invisible(text), html)


def clippable_name(text: str | None) -> SafeString:
    """Like ``long_name()``, for a list that may cut the name."""
    return clippable(long_name(text), text or "")


def plain_name(text: str) -> str:
    """Return the plain-text equivalent of ``name()``."""
    return f"\u2068{escape_invisible(truncate_middle(text or NO_KEY))}\u2069"


def error(error_class: str, reason: str, *, is_latest: bool = False) -> SafeString:
    """Return an error's class above the start of its message, which may be a group's latest."""
    label = format_html('<div class="vtrr-quiet">{}</div>', gettext("Latest message:"))
    shown = shorten(reason, REASON_LENGTH)
    return format_html(
        '<div>{name}{label}<bdi dir="auto" class="vtrr-reason" title="{text}">{text}</bdi></div>',
        name=clippable_name(error_class),
        label=label if is_latest and reason else "",
        text=shown.removeprefix(f"{error_class.rpartition('.')[2]}: "),
    )
