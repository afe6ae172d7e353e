"""Validation of a job's arguments, and their conversion to and from JSON."""

from __future__ import annotations

import dataclasses
import enum
import hashlib
import json
import math
import os
import re
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NoReturn

from vtrr_django.domain.payloads.sizes import MAX_DEPTH, SAFE_INT_BITS, Contents, Meter
from vtrr_django.domain.payloads.typed_values import to_text, types_of, with_types
from vtrr_django.domain.values import child_path, describe, is_nat, simplify
from vtrr_django.exceptions import ValidationError

MAX_INT_DIGITS = 4300
"""Python's default limit for reading a number back from text (sys.set_int_max_str_digits)."""

MAX_CONTEXT_BYTES = 64 * 1024

_RESULT = "result"
_TYPED_RESULT = '{"\\u0000":'
"""Starts a result that has types. No other result can start like this, because NUL is rejected."""
_TOO_DEEP = f"Must not contain itself or be nested more than {MAX_DEPTH} levels deep."
_SURROGATE = re.compile("[\ud800-\udfff]")

# The depth limit catches circular references.
_encode = json.JSONEncoder(
    ensure_ascii=False, check_circular=False, allow_nan=False, separators=(",", ":")
).encode

_HINTS: tuple[tuple[type | tuple[type, ...], str], ...] = (
    (enum.Enum, "Pass its .value instead."),
    ((set, frozenset), "Pass a list instead."),
    (os.PathLike, "Pass it as a string, with str(path)."),
    (
        (bytes, bytearray, memoryview),
        "Encode it as base64, or store it elsewhere and pass its key.",
    ),
)


class ClientLimit(int):
    """A size limit of the HTTP client, which doesn't know the server's settings."""


def dump_payload(
    args: list[Any] | tuple[Any, ...],
    kwargs: dict[str, Any],
    *,
    max_bytes: int,
    path: str = "",
    options: Mapping[str, Any] | None = None,
) -> str:
    """Return the JSON text ``{"args": [...], "kwargs": {...}}``.

    A third key, ``options``, holds the given options and the arguments' ``types``, if there are
    any. Only the types count towards ``max_bytes``.

    Tuples are stored as lists, and choices and lazy strings as their values. Subclasses of the JSON
    types, such as ``SafeString`` and ``OrderedDict``, are stored as the plain type if the result
    equals the original.

    Raises:
        ValidationError: For other types, excessive nesting, non-finite or huge numbers, non-string
            keys, NUL, lone surrogates, or more than ``max_bytes`` of UTF-8. The error's path starts
            with ``path``, such as ``tasks[3]``.
    """
    is_plain = _measure(args, kwargs, max_bytes, path)[1]
    text = _encode_plain({"args": args, "kwargs": kwargs}) if is_plain else None
    size = 0
    if text is None:
        body = _inspect(args, kwargs, path)
        text = _encode(body)
        if types := types_of(body):
            options, size = {**(options or {}), "types": types}, len(_encode(types).encode())
    size += len(text) if text.isascii() else len(text.encode())
    if size > max_bytes:
        _raise_too_large(path, max_bytes, size)
    return f'{text[:-1]},"options":{_encode(options)}}}' if options else text


def restore_arguments(
    args: list[Any], kwargs: dict[str, Any], options: Mapping[str, Any] | None, path: str = ""
) -> tuple[list[Any], dict[str, Any]]:
    """Return stored arguments as they were passed, or raise ValidationError."""
    body = with_types({"args": args, "kwargs": kwargs}, (options or {}).get("types"), path)
    return body["args"], body["kwargs"]


def load_options(payload: str) -> dict[str, Any]:
    """Return a payload's options. A corrupt payload has none."""
    try:
        return dict(json.loads(payload)["options"])
    except (KeyError, RecursionError, TypeError, ValueError):
        return {}


def same_arguments(first: str, second: str) -> bool:
    """Return whether two payloads differ only in their options, such as the id of a trace."""
    try:
        return first == second or _without_options(first) == _without_options(second)
    except (RecursionError, TypeError, ValueError):
        return False  # One is corrupt.


def hash_arguments(payload: str) -> str:
    """Return 32 characters that two payloads share if they have the :func:`same_arguments`."""
    with suppress(RecursionError, TypeError, ValueError):  # It is corrupt.
        payload = _without_options(payload)
    return hashlib.sha256(payload.encode()).hexdigest()[:32]


def _without_options(payload: str) -> str:
    return json.dumps(json.loads(payload) | {"options": None}, sort_keys=True)


def pack_context(values: object, path: str) -> tuple[dict[str, Any], int]:
    """Return a job's ``CONTEXT`` values as ``{"value": ..., "types": ...}``, and their bytes."""
    if not isinstance(values, dict):
        raise ValidationError(path, f"Must be a dict, not {describe(values)}.")
    meter = Meter()
    if _subtract_result(meter, values, MAX_CONTEXT_BYTES) >= 0 or meter.too_deep:
        packed = _pack(values, path)
        if (size := len(_encode(packed).encode())) <= MAX_CONTEXT_BYTES:
            return packed, size
    raise ValidationError(path, f"Must not exceed {MAX_CONTEXT_BYTES:,} bytes as JSON.")


def _pack(value: object, path: str) -> dict[str, Any]:
    plain = _visit(value, path, 1)
    return {"value": plain, "types": types} if (types := types_of(plain)) else {"value": plain}


def add_metadata(payload: str, metadata: dict[str, Any]) -> str:
    """Add a ``metadata`` key to the text from :func:`dump_payload`."""
    return f'{payload[:-1]},"metadata":{_encode(metadata)}}}'


def read_metadata(payload: str) -> dict[str, Any] | None:
    """Return a payload's ``metadata``, or None. Most payloads without it are not even parsed."""
    return json.loads(payload).get("metadata") if '"metadata":' in payload else None


def change_options(payload: str, changes: Mapping[str, Any]) -> str:
    """Set options of a stored payload, and remove those that are None."""
    body = json.loads(payload) if '"options":' in payload else None
    options = {**(body or {}).pop("options", {}), **changes}
    kept = {name: value for name, value in options.items() if value is not None}
    if body is None:
        return f'{payload[:-1]},"options":{_encode(kept)}}}' if kept else payload
    return _encode(body | {"options": kept} if kept else body)


def with_arguments(payload: str, args: list[Any]) -> str:
    """Replace a stored payload's positional arguments with plain JSON values."""
    return _encode(json.loads(payload) | {"args": args})


def dump_result(value: object, *, max_bytes: int) -> str:
    """Return a task's return value as JSON text. Raise ValidationError if it can't be stored."""
    if (text := encode_result(value, max_bytes)) is None:
        _raise_too_large(_RESULT, max_bytes)
    if value is not None and (size := len(text.encode())) > max_bytes:
        _raise_too_large(_RESULT, max_bytes, size)
    return text


def encode_result(value: object, max_bytes: int) -> str | None:
    """Return a task's return value as JSON text, or None if its estimated size is too large."""
    if value is None:
        return "null"
    meter = Meter()
    if _subtract_result(meter, value, max_bytes) < 0 and not meter.too_deep:
        return None
    text = _encode_plain(value) if meter.plain and not meter.too_deep else None
    if text is None:
        packed = _pack(value, _RESULT)
        text = _encode({"\0": packed} if "types" in packed else packed["value"])
    return text


def load_result(text: str) -> dict[str, Any]:
    """Parse a task's stored return value into ``{"value": ...}``, with ``types`` if needed."""
    body = json.loads(text)
    return dict(body["\0"]) if text.startswith(_TYPED_RESULT) else {"value": body}


def payload_size(args: object, kwargs: object, *, max_bytes: int, path: str) -> int:
    """Return a lower bound for a payload's size. Raise ValidationError if it exceeds a limit."""
    return _measure(args, kwargs, max_bytes, path)[0]


def check_arguments(
    args: object,
    kwargs: object,
    contents: Contents,
    *,
    max_bytes: int,
    path: str = "",
    name: str = "payload",
) -> None:
    """Reject arguments that are too large (error at ``path``) or too deep (error at ``name``).

    Call it before converting them. ``contents(value)`` returns what a non-JSON value is stored as.
    """
    meter = Meter(contents)
    if meter.subtract((args, kwargs), max_bytes, -1) < 0:
        if meter.too_deep:
            raise ValidationError(name, _TOO_DEEP)
        _raise_too_large(path, max_bytes)


def check_result(value: object, contents: Contents, *, max_bytes: int) -> None:
    """Reject a too large or deep result. ``contents`` gives a non-JSON value's stored form."""
    meter = Meter(contents)
    if _subtract_result(meter, value, max_bytes) < 0:
        if meter.too_deep:
            raise ValidationError(_RESULT, _TOO_DEEP)
        _raise_too_large(_RESULT, max_bytes)


def load_payload(text: str | bytes) -> tuple[list[Any], dict[str, Any]]:
    """Return a payload's args and kwargs, ignoring other keys, or raise ValidationError."""
    try:
        body = json.loads(text)
    except (ValueError, RecursionError) as exc:
        raise ValidationError("payload", f"Invalid JSON: {exc}.") from exc
    args, kwargs = (
        (body.get("args"), body.get("kwargs")) if isinstance(body, dict) else (None, None)
    )
    if not isinstance(args, list) or not isinstance(kwargs, dict):
        raise ValidationError("payload", 'Must have the form {"args": [...], "kwargs": {...}}.')
    return args, kwargs


def _measure(args: object, kwargs: object, max_bytes: int, path: str) -> tuple[int, bool]:
    meter = Meter()
    if (type(args) is list or type(args) is tuple) and type(kwargs) is dict:
        left = meter.subtract(args, max_bytes, 0)
        if kwargs:
            left = meter.subtract(kwargs, left, 0)
    else:
        left, meter.plain = meter.subtract((args, kwargs), max_bytes, -1), False
    if left < 0:
        if meter.too_deep:
            _inspect(args, kwargs, path)  # This raises an error with the exact location.
        _raise_too_large(path, max_bytes)
    return max_bytes - left, meter.plain


def _subtract_result(meter: Meter, value: object, max_bytes: int) -> int:
    return meter.subtract((value,), max_bytes + 1, 0)  # The meter counts a comma after the value.


def _encode_plain(body: object) -> str | None:
    """Encode plain types, or return None if a number or string may be invalid."""
    try:
        text = _encode(body)  # ValueError: not finite
        if not text.isascii():
            text.encode()  # UnicodeEncodeError, a ValueError: lone surrogates
    except ValueError:
        return None
    if "\\u0000" in text:  # NUL, or a literal backslash followed by u0000.
        return None
    return text


def _inspect(args: object, kwargs: object, path: str) -> dict[str, Any]:
    args_path, kwargs_path = child_path(path, "args"), child_path(path, "kwargs")
    if not isinstance(args, (list, tuple)):
        raise ValidationError(args_path, f"Must be a list or a tuple, not {describe(args)}.")
    if not isinstance(kwargs, dict):
        raise ValidationError(kwargs_path, f"Must be a dict, not {describe(kwargs)}.")
    return {"args": _visit(list(args), args_path, 0), "kwargs": _visit(kwargs, kwargs_path, 0)}


def _visit(value: Any, path: str, depth: int) -> Any:
    """The slow path, which converts unusual values and reports the location of invalid ones."""
    value = simplify(value)
    if not isinstance(value, (list, dict)):
        if (text := to_text(value)) is not None and not is_nat(value):
            return text
        _check_scalar(value, path)
        return value
    if depth > MAX_DEPTH:
        raise ValidationError(path, _TOO_DEEP)
    if isinstance(value, dict):
        return _visit_dict(value, path, depth)
    items = list.copy(value)
    _check_equal(value, items, path)
    return [
        item if _is_valid_scalar(item) else _visit(item, f"{path}[{index}]", depth + 1)
        for index, item in enumerate(items)
    ]


def _visit_dict(value: dict[Any, Any], path: str, depth: int) -> dict[str, Any]:
    if type(value) is not dict:
        _check_equal(value, dict(value.items()), path)
    result = {}
    for given, item in value.items():
        key = simplify(given)
        if not isinstance(key, str):
            raise ValidationError(path, f"Dict keys must be strings, not {describe(given)}.")
        key_path = child_path(path, key)
        _check_text(key, key_path)
        if key in result:
            raise ValidationError(key_path, "Two dict keys have this text.")
        result[key] = item if _is_valid_scalar(item) else _visit(item, key_path, depth + 1)
    return result


def _is_valid_scalar(value: object) -> bool:
    if type(value) is int:
        return value.bit_length() <= SAFE_INT_BITS
    if type(value) is str:
        return value.isascii() and "\0" not in value
    if type(value) is float:
        return math.isfinite(value)
    return value is None or type(value) is bool


def _check_scalar(value: object, path: str) -> None:
    if isinstance(value, enum.Enum):
        _raise_unsupported(value, path)
    elif isinstance(value, str):
        _check_text(value, path)
        _check_equal(value, str.__str__(value), path)
    elif isinstance(value, int):
        _check_digits(value, path)
        _check_equal(value, int.__int__(value), path)
    elif isinstance(value, float):
        if not math.isfinite(value):
            raise ValidationError(path, f"Must be a finite number, not {describe(value)}.")
        _check_equal(value, float.__float__(value), path)
    elif value is not None:
        _raise_unsupported(value, path)


def _check_text(text: str, path: str) -> None:
    at = text.find("\0")
    if at >= 0:
        raise ValidationError(path, f"Must not contain NUL characters. There is one at index {at}.")
    surrogate = None if text.isascii() else _SURROGATE.search(text)
    if surrogate:
        raise ValidationError(
            path,
            f"Must be valid Unicode. There is a lone surrogate, {surrogate[0]!r}, at index "
            f"{surrogate.start()}.",
        )


def _check_digits(value: int, path: str) -> None:
    if value.bit_length() <= SAFE_INT_BITS:
        return
    digits = min(MAX_INT_DIGITS, sys.get_int_max_str_digits() or MAX_INT_DIGITS)
    if abs(value) >= 10**digits:
        raise ValidationError(
            path,
            f"Integers can have at most {digits:,} digits. Pass this one as a string, for example "
            "with hex().",
        )


def _check_equal(value: object, plain: object, path: str) -> None:
    if value != plain:
        raise ValidationError(
            path,
            f"Storing {describe(value)} as JSON would change it. Pass a plain "
            f"{type(plain).__name__} instead.",
        )


def _raise_unsupported(value: object, path: str) -> NoReturn:
    hint = next((hint for kinds, hint in _HINTS if isinstance(value, kinds)), None)
    if hint is None:
        if is_nat(value):
            hint = "Pass None for a missing date."
        elif dataclasses.is_dataclass(value):
            hint = "Convert it with dataclasses.asdict(), or publish it to a handler."
        elif hasattr(value, "_meta") and hasattr(value, "pk"):
            hint = "Pass its primary key, as in obj.pk, and fetch the object in the task."
        elif hasattr(type(value), "values_list"):
            hint = (
                'Pass its primary keys, as in list(queryset.values_list("pk", flat=True)), and '
                "fetch the objects in the task."
            )
        elif hasattr(type(value), "model_dump"):
            hint = 'Convert it with model_dump(mode="json"), and validate it again in the task.'
        elif hasattr(type(value), "read"):
            hint = (
                "Save the file in a model or with default_storage.save(), and pass the object's "
                "primary key or the saved file's name."
            )
        else:
            hint = (
                "Pass a str, int, float, bool, None, UUID, datetime, date, time, timedelta, "
                "Decimal, list or dict."
            )
    raise ValidationError(path, f"Cannot store {describe(value)} as JSON. {hint}")


def _raise_too_large(path: str, max_bytes: int, size: int | None = None) -> NoReturn:
    measured = "" if size is None else f" ({size:,} bytes of JSON)"
    setting = "MAX_RESULT_BYTES" if path == _RESULT else "MAX_PAYLOAD_BYTES"
    limit = f"{setting} ({max_bytes:,} bytes)"
    if isinstance(max_bytes, ClientLimit):
        limit = (
            f"the HTTP client's own limit ({max_bytes:,} bytes), and the server's {setting} may "
            "be lower"
        )
    if path == _RESULT:
        raise ValidationError(
            path,
            f"The return value{measured} exceeds {limit}. Store the data elsewhere and return its "
            "key.",
        )
    raise ValidationError(
        path or "payload",
        f"The arguments{measured} exceed {limit}. Store the data elsewhere and pass its key.",
    )
