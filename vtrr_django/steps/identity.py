"""Recognize an item in a later run, which may be in another process."""

from __future__ import annotations

import dataclasses
import os
import re
import tempfile
from collections.abc import Mapping
from enum import Enum
from functools import cache
from hashlib import blake2b
from typing import Any, Final

from vtrr_django.domain.payloads.typed_values import to_text

_MAX_DEPTH: Final = 6
_PLAIN: Final = frozenset((str, int, float, bool, bytes, type(None)))
_KEYS: Final = ("pk", "id")
_NAMES: Final = ("key", "name", "filename", "path")


def digest(text: str) -> int:
    """Return a hash of 64 bits that is the same in every process."""
    return int.from_bytes(blake2b(text.encode(errors="replace"), digest_size=8).digest())


def identity(item: object) -> str:
    """Return text that identifies a loop item in any run: its id, or without one, its value."""
    return _temporary_folder().sub("", _describe(item, 0, None))


def contents(item: object) -> str | None:
    """Describe an item's whole value, or return None if a part cannot be described."""
    unknown: list[object] = []
    text = _describe(item, 0, unknown)
    return None if unknown else text


@cache
def _temporary_folder() -> re.Pattern[str]:
    """Match ``tempfile`` folders in paths, because their names differ in each run."""
    return re.compile(re.escape(tempfile.gettempdir()) + r"/[\w.-]*\w{8}/")


def _describe(item: Any, depth: int, unknown: list[object] | None) -> str:
    """Return an item as text that is the same in every process, with "?" for unsupported parts.

    If ``unknown`` is None, an object with a ``pk`` or ``id`` is reduced to it, because loops change
    other fields. If it is a list, all fields count, and the unsupported parts are appended to it.
    """
    if type(item) in _PLAIN or (type(item) is list and _PLAIN.issuperset(map(type, item))):
        return repr(item)
    if isinstance(item, tuple) and hasattr(item, "_asdict"):
        item = item._asdict()
    if depth <= _MAX_DEPTH:
        if isinstance(item, (list, tuple)):
            return f"[{', '.join(_describe(one, depth + 1, unknown) for one in item)}]"
        if isinstance(item, (set, frozenset)):
            return f"{{{', '.join(sorted(_describe(one, depth + 1, unknown) for one in item))}}}"
        if (text := _text_of(item)) is not None:
            return repr(text)
        if (fields := _fields_of(item, only_key=unknown is None)) is not None:
            pairs = (_describe(pair, depth, unknown) for pair in fields.items())
            return f"{{{', '.join(sorted(pairs))}}}"
    if unknown is not None:
        unknown.append(item)
    return "?"


def _text_of(item: Any) -> object:
    if isinstance(item, (str, int, float, Enum, range, bytearray)):
        return str(item)
    if isinstance(item, type):
        return item.__name__
    return os.fspath(item) if isinstance(item, os.PathLike) else to_text(item)


def _fields_of(item: Any, *, only_key: bool) -> Mapping[Any, Any] | None:
    """Return an item's fields, or with ``only_key`` its id if it has one. Avoid slow properties."""
    is_record = True
    if isinstance(item, Mapping):
        fields = item
    elif dataclasses.is_dataclass(item):
        names = [one.name for one in dataclasses.fields(item) if one.compare]
        fields = {name: getattr(item, name, None) for name in names}
    else:
        fields = getattr(item, "__dict__", {})
        if hasattr(fields.get("_state"), "adding"):  # An unsaved model may have a random key.
            return None if item._state.adding else {"pk": item.pk}
        # A class that defines equality, such as pydantic's, is a value.
        has_equality = any("__eq__" in vars(kind) for kind in type(item).__mro__[:-1])
        is_record = bool(fields) and (has_equality or not only_key)
    for key in _KEYS if only_key else ():
        if fields.get(key) not in (None, ""):
            return {"pk": fields[key]}
    if is_record:
        return fields
    # An object such as a file in a storage service has only a name.
    return {name: fields[name] for name in _NAMES if only_key and name in fields} or None
