"""Copy a field's value without running any of its code, so that a loop can compare it later.

``repr()``, ``==`` and ``copy.deepcopy()`` all call a value's own methods, which can run queries or
raise. This reads its attributes instead. The pickles never leave the process.
"""

from __future__ import annotations

import io
import pickle
import weakref
from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import date, datetime, time, timedelta, tzinfo
from decimal import Decimal
from functools import lru_cache
from types import BuiltinMethodType, GetSetDescriptorType, MemberDescriptorType, SimpleNamespace
from typing import Any, Final
from uuid import UUID
from zlib import crc32

from django.db.models import Model, QuerySet

IMMUTABLE: Final = frozenset(
    (str, int, float, bool, bytes, type(None), Decimal, UUID, date, datetime, time, timedelta)
)


def _ordered_items(value: Any) -> list[Any]:
    """Return an ``OrderedDict``'s items, in order unless that could run a key's own code."""
    is_safe = IMMUTABLE.issuperset(map(type, dict.keys(value)))
    return list(OrderedDict.items(value) if is_safe else dict.items(value))


_CONTENTS: Final[dict[type, Callable[[Any], Sequence[Any]]]] = {
    **dict.fromkeys((object, SimpleNamespace), lambda value: []),
    **{base: vars(base)["__getnewargs__"] for base in (str, bytes, int, float, tuple)},
    dict: lambda value: [list(dict.items(value))],
    OrderedDict: lambda value: [_ordered_items(value)],
    list: lambda value: [list.copy(value)],
    set: lambda value: [list(set.__iter__(value))],
    deque: lambda value: [list(deque.__iter__(value))],
}
"""For each built-in class from which a value can be derived, the arguments that recreate it."""


class Copy:
    """A value as it is now. Two copies are equal if nothing in it differs, not even a cache.

    Model instances and other parts that are not data are only referred to, and compared by ``is``.

    Attributes:
        data: Its pickle. With ``is_compact``, plain data only has a hash, and can't be restored.
        is_plain: Whether it only consists of built-in containers and ``IMMUTABLE`` values.
    """

    __slots__ = ("_references", "data", "is_plain")

    def __init__(self, value: object, *, is_compact: bool = False) -> None:
        copier = _Copier(file := io.BytesIO(), 4)
        copier.references = []
        try:
            copier.dump(value)
        except (RuntimeError, pickle.PicklingError):  # It is too deep, or a thread has changed it.
            copier.is_plain, copier.references = False, [object]  # This equals no other copy.
        self.is_plain, self._references = copier.is_plain, tuple(copier.references)
        self.data: Any = hash(file.getvalue()) if is_compact and self.is_plain else file.getvalue()

    def __eq__(self, other: object) -> bool:
        return (
            type(other) is Copy
            and self.data == other.data
            and all(a() is b() for a, b in zip(self._references, other._references, strict=False))
        )

    __hash__ = None  # type: ignore[assignment]

    def restore(self) -> Any:
        """Return a new value. This can run the value's code, and raise any exception."""
        parts = [reference() for reference in self._references]
        if any(part is None for part in parts):
            raise LookupError("A part of the value is gone.")

        class Restorer(pickle.Unpickler):
            def find_class(self, module: str, name: str) -> Any:
                if name == _part.__name__:
                    return lambda index, checksum: parts[index]
                return super().find_class(module, name)

        return Restorer(io.BytesIO(self.data)).load()


def is_object(value: object) -> bool:
    """Return whether a recorded value is a copy of more than plain data."""
    return type(value) is Copy and not value.is_plain


class _Copier(pickle.Pickler):
    """Pickles built-in containers and scalars as usual, and other objects by their attributes."""

    references: list[Callable[[], object]]
    is_plain = True

    def reducer_override(self, value: Any) -> Any:
        kind: Any = type(value)
        if kind in IMMUTABLE or any(value is one for one in (_create, _set_attributes, _part)):
            return NotImplemented
        if issubclass(kind, (type, tzinfo)):  # Plain data has those too.
            return self._refer_to(value)
        self.is_plain = False
        if (layout := _layout(kind)) is None:
            return self._refer_to(value)
        (base, descriptors), attributes = layout, {}
        for name, descriptor in descriptors.items():
            with suppress(AttributeError):  # A slot can be empty.
                attributes[name] = descriptor.__get__(value)
        arguments = (kind, base, *_CONTENTS[base](value))
        return _create, arguments, attributes, None, None, _set_attributes

    def _refer_to(self, value: Any) -> Any:
        """Pickle a placeholder. Avoid keeping the value alive, as it may refer to its row."""
        checksum, reference = 0, lambda: value
        with suppress(TypeError):
            reference = weakref.ref(value)
        with suppress(TypeError, ValueError, BufferError):  # An array can change in place.
            view = memoryview(value)
            checksum, reference = crc32(f"{view.shape}".encode() + view.tobytes()), lambda: None
        self.references.append(reference)
        return _part, (len(self.references) - 1, checksum)


@lru_cache(maxsize=1024)
def _layout(kind: type) -> tuple[type, dict[str, Any]] | None:
    """Return a class's built-in base and its state's descriptors, or None if it isn't data."""
    members = {name: one for owner in kind.__mro__[::-1] for name, one in vars(owner).items()}
    base = next(
        owner
        for owner in kind.__mro__
        if owner in _CONTENTS or type(vars(owner).get("__new__")) is BuiltinMethodType
    )
    is_definition = "creation_counter" in members  # A field, or a block of a StreamField
    if base not in _CONTENTS or is_definition or issubclass(kind, (Model, QuerySet)):
        return None
    return base, {
        name: one
        for name, one in members.items()
        if type(one) is MemberDescriptorType
        or (name == "__dict__" and type(one) is GetSetDescriptorType)
    }


def _part(index: int, checksum: int) -> None:
    """A placeholder for an object that was not pickled. :meth:`Copy.restore` replaces it."""


def _create(kind: type, base: Any, *arguments: object) -> object:
    if hasattr(kind, "__del__"):
        raise TypeError("A second object would release the first one's resources.")
    value = base.__new__(kind, *arguments)
    if base.__init__ is not object.__init__:
        base.__init__(value, *arguments)
    return value


def _set_attributes(value: object, attributes: dict[str, Any]) -> None:
    for name, one in attributes.items():
        if name == "__dict__":
            vars(value).update(one)
        else:
            object.__setattr__(value, name, one)
