"""Convert message fields to and from JSON types. ``messages`` picks a codec per annotation."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from vtrr_django.domain.values import (
    child_path,
    describe,
    describe_kind,
    is_nat,
    simplify,
    with_article,
)
from vtrr_django.exceptions import ValidationError

OnUnknown = Callable[[str], object]
# A parent path and a key. It is only formatted if there is an error.
Path = str | tuple["Path", str | int]

KINDS: dict[type, str] = {
    type(None): "null",
    bool: "bool",  # Before int, because bool is a subclass of it.
    int: "number",
    float: "number",
    str: "string",
    list: "array",
    dict: "object",
}


@dataclass(frozen=True, slots=True)
class Codec:
    """Converts the values of one type annotation to and from JSON types.

    Attributes:
        expected: A description of the type for error messages.
        kinds: The JSON types (see ``KINDS``) that encoded values can have.
        accepts: Checks a value's type without checking its contents.
        plain: Whether values are stored unchanged.
        cls: The dataclass, if the annotation is one.
    """

    expected: str
    kinds: frozenset[str]
    accepts: Callable[[Any], bool]
    encode: Callable[[Any, Path], Any]
    decode: Callable[[Any, Path, OnUnknown], Any]
    plain: bool = False
    cls: type | None = None


def path_text(path: Path) -> str:
    """Format a value's location in a message for an error, such as ``Order.items[3]``."""
    return path if isinstance(path, str) else child_path(path_text(path[0]), path[1])


def encode_value(codec: Codec, value: Any, path: Path) -> Any:
    """Convert a value to JSON types. Raise ValidationError if it doesn't match its annotation."""
    if codec.accepts(value):
        return codec.encode(value, path)
    simple = simplify(value)
    if not codec.accepts(simple):
        raise ValidationError(path_text(path), f"Must be {codec.expected}, not {describe(value)}.")
    return codec.encode(simple, path)


def decode_value(codec: Codec, value: Any, path: Path, unknown: OnUnknown) -> Any:
    """Convert JSON to the codec's type, or raise ValidationError. ``unknown`` gets extra keys."""
    if kind_of(value) not in codec.kinds or (codec.plain and not codec.accepts(value)):
        raise _undecodable(codec, value, path)
    try:
        return codec.decode(value, path, unknown)
    except ValidationError:
        raise
    except (ValueError, TypeError, ArithmeticError) as exc:  # Decimal raises ArithmeticError.
        if codec.cls is not None:  # Keep the message from the dataclass's own validation.
            problem = f"Could not create {codec.expected}: {exc}"
            raise ValidationError(path_text(path), problem) from exc
        # The original message and traceback would reveal the value.
        raise _undecodable(codec, value, path) from None


def _undecodable(codec: Codec, value: Any, path: Path) -> ValidationError:
    """Return an error that names the value's type but not its contents."""
    problem = f"Must be {codec.expected}, not {describe_kind(value)}."
    if kind_of(value) in codec.kinds:
        problem = f"Could not be read as {codec.expected}."
    return ValidationError(path_text(path), problem)


def kind_of(value: object) -> str:
    """Return a value's JSON type, or "" if it has none."""
    exact = KINDS.get(type(value))
    return exact or next((kind for cls, kind in KINDS.items() if isinstance(value, cls)), "")


def plain(expected: str, kinds: Iterable[str], accepts: Callable[[Any], bool]) -> Codec:
    """Return a codec that stores values unchanged."""
    return Codec(
        expected, frozenset(kinds), accepts, lambda v, _: v, lambda v, _p, _u: v, plain=True
    )


def _converted(
    expected: str,
    kind: str,
    accepts: Callable[[Any], bool],
    to_json: Callable[[Any], Any],
    from_json: Callable[[Any], Any],
) -> Codec:
    return Codec(
        expected,
        frozenset({kind}),
        accepts,
        lambda v, _: to_json(v),
        lambda v, _p, _u: from_json(v),
    )


def instance(cls: type, *, exclude: tuple[type, ...] = ()) -> Callable[[Any], bool]:
    """Return a check for instances of ``cls`` that are not instances of ``exclude``."""
    return lambda value: isinstance(value, cls) and not isinstance(value, exclude)


def _seconds(value: timedelta) -> int | float:
    if not value.microseconds:
        return value.days * 86_400 + value.seconds
    return value.total_seconds()


SCALARS: dict[Any, Codec] = {
    # The empty kind covers values such as UUIDs, whose types the payload restores.
    Any: plain("anything", [*KINDS.values(), ""], lambda _: True),
    type(None): plain("None", ["null"], instance(type(None))),
    bool: plain("True or False", ["bool"], instance(bool)),
    # As in the type system, a bool is an int, and an int will do for a float.
    int: plain("an integer", ["number", "bool"], instance(int)),
    float: plain("a number", ["number", "bool"], lambda v: isinstance(v, (int, float))),
    str: plain("a string", ["string"], instance(str)),
    date: _converted(
        "a date", "string", instance(date, exclude=(datetime,)), date.isoformat, date.fromisoformat
    ),
    time: _converted("a time", "string", instance(time), time.isoformat, time.fromisoformat),
    datetime: _converted(
        "a datetime",
        "string",
        lambda v: isinstance(v, datetime) and not is_nat(v),
        datetime.isoformat,
        datetime.fromisoformat,
    ),
    timedelta: _converted(
        "a timedelta (seconds in JSON; at most 98,000 days if it has microseconds)",
        "number",
        # Past that, a float of seconds loses microseconds.
        lambda v: isinstance(v, timedelta) and (not v.microseconds or abs(v.days) <= 98_000),
        _seconds,
        lambda v: timedelta(seconds=v),
    ),
    Decimal: _converted("a Decimal", "string", instance(Decimal), str, Decimal),
    UUID: _converted("a UUID", "string", instance(UUID), str, UUID),
}
SCALARS[None] = SCALARS[type(None)]


def array_of(cls: Any, item: Codec) -> Codec:
    """Return the codec for a list, set or variable-length tuple."""

    def encode(values: Iterable[Any], path: Path) -> list[Any]:
        encoded = [encode_value(item, value, (path, i)) for i, value in enumerate(values)]
        if issubclass(cls, (list, tuple)):
            return encoded
        try:  # The order of a set differs from process to process; the text should not.
            return sorted(encoded, key=repr)
        except ValueError as error:  # An integer has too many digits.
            raise ValidationError(path_text(path), f"Cannot store this set. {error}.") from error

    return Codec(
        with_article(cls.__name__),
        frozenset({"array"}),
        instance(cls),
        encode,
        lambda v, path, unknown: cls(
            decode_value(item, value, (path, i), unknown) for i, value in enumerate(v)
        ),
    )


def tuple_of(items: Sequence[Codec]) -> Codec:
    """Return the codec for a fixed-length tuple."""

    def decode(values: list[Any], path: Path, unknown: OnUnknown) -> tuple[Any, ...]:
        pairs = enumerate(zip(items, values, strict=True))
        return tuple(decode_value(item, value, (path, i), unknown) for i, (item, value) in pairs)

    return Codec(
        f"a tuple of length {len(items)}",
        frozenset({"array"}),
        lambda v: isinstance(v, tuple) and len(v) == len(items),
        lambda v, path: [
            encode_value(item, value, (path, i))
            for i, (item, value) in enumerate(zip(items, v, strict=True))
        ],
        decode,
    )


def dict_of(item: Codec) -> Codec:
    """Return the codec for a dict with string keys."""
    return Codec(
        "a dict with string keys",
        frozenset({"object"}),
        lambda v: isinstance(v, dict) and all(isinstance(simplify(key), str) for key in v),
        lambda v, path: {
            key: encode_value(item, value, (path, simplify(key))) for key, value in v.items()
        },
        lambda v, path, unknown: {
            key: decode_value(item, value, (path, key), unknown) for key, value in v.items()
        },
    )
