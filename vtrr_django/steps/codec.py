"""JSON for values that must come back with their exact types: states, exceptions and row keys.

A value that JSON has no type for is an object with one key, as in ``{"$tuple": [1, 2]}``.
"""

from __future__ import annotations

import json
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any, Final

from vtrr_django.domain.payloads.sizes import SAFE_INT_BITS
from vtrr_django.domain.payloads.typed_values import to_text, with_types
from vtrr_django.domain.values import describe_kind, is_nat

_PLAIN: Final = (str, float, bool, type(None))
_CONTAINERS: Final = (list, tuple, set, frozenset, dict, Counter, OrderedDict)
_FACTORIES: Final = (int, float, Decimal, list, set, dict, Counter)
_BUILDERS: Final[dict[str, Callable[..., Any]]] = {
    **{kind.__name__: kind for kind in _CONTAINERS},
    **{f"defaultdict {kind.__name__}": partial(defaultdict, kind) for kind in _FACTORIES},
}


class Unsupported(Exception):
    """A value has a type that cannot be stored. The message describes the type."""


def container_kind(value: Any) -> str:
    """Return the name under which a container is stored, or "" for any other value."""
    if type(value) is defaultdict and value.default_factory in _FACTORIES:
        return f"defaultdict {value.default_factory.__name__}"
    return type(value).__name__ if type(value) in _CONTAINERS else ""


class StepCodec:
    """Converts values to JSON and back, keeping their exact types. A subclass can add types."""

    def dump(self, value: object) -> str:
        return json.dumps(self.encode(value), separators=(",", ":"))

    def load(self, text: str) -> Any:
        return self.decode(json.loads(text))

    def encode(self, value: Any) -> Any:
        if type(value) in _PLAIN:
            return value
        if type(value) is int:
            return value if value.bit_length() <= SAFE_INT_BITS else {"$int": hex(value)}
        if not (kind := container_kind(value)):
            return self.encode_other(value)
        if kind == "dict" and all(type(key) is str and key[:1] != "$" for key in value):
            return {key: self.encode(item) for key, item in value.items()}
        parts = map(list, value.items()) if isinstance(value, dict) else value
        items = [self.encode(part) for part in parts]
        return items if kind == "list" else {f"${kind}": items}

    def encode_other(self, value: Any) -> Any:
        if isinstance(value, (str, int, float)):  # Such as a choice, which equals its value.
            return json.loads(json.dumps(value))
        if isinstance(value, bytes):
            return {"$bytes": value.hex()}
        if (text := to_text(value)) is None or is_nat(value):
            factory = " with this factory" if type(value) is defaultdict else ""
            raise Unsupported(describe_kind(value) + factory)
        return {f"${text.type}": str(text)}

    def decode(self, data: Any) -> Any:
        if isinstance(data, list):
            return [self.decode(item) for item in data]
        if not isinstance(data, dict):
            return data
        if not (tag := next(iter(data), "")).startswith("$"):
            return {key: self.decode(item) for key, item in data.items()}
        if (build := _BUILDERS.get(tag[1:])) is None:
            return self.decode_other(tag[1:], data[tag])
        items = self.decode(data[tag])
        return build(dict(items) if isinstance(build(), dict) else items)

    def decode_other(self, kind: str, data: Any) -> Any:
        if kind == "int":
            return int(data, 16)
        return bytes.fromhex(data) if kind == "bytes" else with_types(data, kind, "step")


CODEC: Final = StepCodec()


def dump_or_empty(value: object) -> str:
    """Return a value as it is saved, or "" if it cannot be."""
    try:
        return CODEC.dump(value)
    except (Unsupported, RecursionError):
        return ""
