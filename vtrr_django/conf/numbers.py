"""Parse numbers that are given as text, in settings, on the command line or in the admin.

Django's ``sanitize_separators()`` isn't used because it assumes that the text is in the active
locale's format. With ``USE_THOUSAND_SEPARATOR``, it reads "1,5" as 15 in English.
"""

from __future__ import annotations

import re
from string import ascii_lowercase
from typing import TypeVar

from vtrr_django.domain.settings.rates import SECOND, SHORT_UNITS, UNITS
from vtrr_django.domain.values import Duration, describe
from vtrr_django.exceptions import ValidationError

Number = TypeVar("Number", int, float)

_SEPARATORS = str.maketrans(
    dict.fromkeys("\N{NO-BREAK SPACE}\N{NARROW NO-BREAK SPACE}\N{THIN SPACE}", " ")
    | dict.fromkeys("'\N{RIGHT SINGLE QUOTATION MARK}\N{ARABIC THOUSANDS SEPARATOR}", " ")
    | dict.fromkeys("\N{ARABIC DECIMAL SEPARATOR}\N{FULLWIDTH FULL STOP}", ".")
    | {"\N{FULLWIDTH COMMA}": ","}
)
_AMBIGUOUS = re.compile(r"([-+]?(?!0)\d{1,3})([.,])(\d{3})")
_GROUPED = re.compile(
    r"""[-+]?(?!0)\d{1,3}(?P<separator>[., ])
    ((\d{3}(?P=separator))*|(\d{2},)+)\d{3}  # Groups of three, or India's groups of two.
    ((?!(?P=separator))[.,]\d+)?""",
    re.VERBOSE,
)


class AmbiguousNumberError(ValueError):
    """A separator could mark thousands or decimals, as in "1,500".

    Attributes:
        spellings: An unambiguous way to write each of the possible numbers.
    """

    def __init__(self, text: str, spellings: list[str]) -> None:
        super().__init__(f"{text!r} is ambiguous. Write {' or '.join(spellings)}.")
        self.spellings = spellings


def parse_number(text: str, kind: type[Number], *, thousand_separator: str = ",") -> Number:
    """Return the number in ``text``, which can have a decimal comma and thousand separators.

    Args:
        text: The text to parse.
        kind: ``int`` or ``float``.
        thousand_separator: The separator of the user's locale. If it is ".", then "1.500" is
            ambiguous too. "1.125" is not, because that is how the admin displays 1.125.

    Raises:
        AmbiguousNumberError: The text has two possible values.
        ValueError: The text is not a number of that kind.
    """
    plain = text.strip().translate(_SEPARATORS)
    if match := _AMBIGUOUS.fullmatch(plain):
        head, separator, tail = match.groups()
        if kind is int:
            raise AmbiguousNumberError(text, [head + tail])
        if separator == "," or (separator == thousand_separator and tail.endswith("0")):
            raise AmbiguousNumberError(text, [head + tail, f"{float(f'{head}.{tail}'):g}"])
    elif match := _GROUPED.fullmatch(plain):
        plain = plain.replace(match["separator"], "")
    plain = plain.replace(",", ".")
    return kind(plain.removesuffix(".0") if kind is int else plain)


def parse_seconds(text: str) -> float:
    """Return the seconds in a text such as "30", "30s" or "1.5 hours", or raise ValueError."""
    plain = text.strip().lower()
    number = plain.rstrip(ascii_lowercase) or plain  # The caller's range check rejects "inf".
    try:
        microseconds, _ = UNITS[SHORT_UNITS[plain.removeprefix(number) or "s"]]
        return parse_number(number, float) * (microseconds / SECOND)
    except AmbiguousNumberError:
        raise
    except (KeyError, ValueError):
        raise ValueError(
            f"Must be seconds or a duration such as 30s, 5m or 1h, not {describe(text)}."
        ) from None


def seconds_option(value: Duration | str, path: str) -> Duration:
    """Convert an option to seconds if it is text. The caller checks its range."""
    try:
        return parse_seconds(value) if isinstance(value, str) else value
    except ValueError as error:
        raise ValidationError(path, str(error)) from error
