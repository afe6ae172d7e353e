"""The saved records of a resumable job's steps and loops, and their JSON format."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Any, Final, NoReturn

from vtrr_django.domain.payloads.payload import load_result
from vtrr_django.domain.payloads.typed_values import unpack
from vtrr_django.domain.values import MAX_TASK_NAME_LENGTH
from vtrr_django.exceptions import ValidationError
from vtrr_django.steps.codec import CODEC

INTERNAL: Final = "\x1f"
"""The prefix of internal names. Steps cannot use control characters, so 0.2.0 ignores them."""

CALL_PREFIX: Final = f"{INTERNAL}call "
BATCH_PREFIX: Final = f"{INTERNAL}batch "
KEYS_PREFIX: Final = f"{INTERNAL}keys "
YIELDED_AT: Final = f"{INTERNAL}yielded at"
FURTHEST: Final = f"{INTERNAL}furthest"
KEPT_SLOT: Final = f"{INTERNAL}kept slot"


def internal_name(prefix: str, name: str) -> str:
    """Join a prefix and a step's name, shortened with a hash if needed to fit the column."""
    if len(joined := prefix + name) <= MAX_TASK_NAME_LENGTH:
        return joined
    return joined[: MAX_TASK_NAME_LENGTH - 16] + blake2b(name.encode(), digest_size=8).hexdigest()


def refuse(name: str, problem: str) -> NoReturn:
    """Raise the ValidationError that fails the job without a retry, for this step or loop."""
    raise ValidationError(f"step {name!r}", problem)


@dataclass(slots=True, eq=False)
class Snapshot:
    """A copy of a ``state()`` value after ``version`` finished steps and items have changed it."""

    version: int
    _value: Any = None
    _text: str = ""

    @property
    def value(self) -> Any:
        if self._value is None:
            self._value = CODEC.load(self._text)
        return self._value

    @property
    def text(self) -> str:
        self._text = self._text or CODEC.dump(self._value)
        return self._text


Snapshots = Mapping[str, Snapshot]


@dataclass(slots=True, eq=False)
class Saved:
    """What is stored for a step, or for a loop's position. It never changes once it is recorded.

    Attributes:
        value: The step's result or the loop's cursor, in the format of a task's result.
        done: The number of finished items, or None for a step.
        end: The key of a queryset's last row when the loop began.
        item: The key of the queryset's unfinished row.
        inner: The steps and loops inside the unfinished item or call.
        details: JSON values that depend on the kind of step or loop.
        states: The values of ``state()`` after the step or the last finished item.
        error: The exception that ended the call or loop, as its ``value`` and ``states``.
            If that is ``finished``, a retry gets it too.
        lost: Why a later run must not skip this work, by the name of a variable or under "".
            It is None if a release that didn't watch the variables has done some of the work.
        is_legacy: Whether 0.2.0 saved it, without ``details``, ``states`` and ``error``.
        size: The bytes of the values, and of the names in ``inner``.
        entry: A finished inner record's name and JSON, which each later step saves again.
    """

    value: str = "null"
    finished: bool = False
    done: int | None = None
    total: int | None = None
    end: str = ""
    item: str = ""
    inner: Mapping[str, Saved] = field(default_factory=dict)
    details: Mapping[str, Any] = field(default_factory=dict)
    states: Snapshots = field(default_factory=dict)
    error: Saved | None = None
    lost: Mapping[str, str] | None = None
    is_legacy: bool = False
    size: int = field(init=False, default=0)
    entry: str = field(init=False, default="", repr=False)

    def __post_init__(self) -> None:
        self.size = len(self.value.encode())
        if inner := self.inner:
            self.size += inner.size if isinstance(inner, Records) else size_of(inner)

    @property
    def has_progress(self) -> bool:
        is_final = self.error and self.error.finished
        return bool(self.finished or self.done or self.item or self.inner or self.lost or is_final)


class Records(dict[str, Saved]):
    """A copy of a scope's records with their :func:`size_of`, which is slow to compute again."""

    def __init__(self, records: Mapping[str, Saved], size: int) -> None:
        super().__init__(records)
        self.size = size


def size_of(records: Mapping[str, Saved]) -> int:
    """Return the bytes of the records' names and values."""
    return sum(len(name) + one.size for name, one in records.items())


_FIELDS: Final = ("value", "finished", "done", "total", "end", "item", "inner")


def dump_saved(saved: Saved) -> str:
    """Return the record of a step or loop as JSON text. Encode each finished inner one once."""
    own = {name: value for name, value in _fields_of(saved).items() if name != "inner"}
    entries = [one.entry or _dump_entry(name, one) for name, one in saved.inner.items()]
    return "".join([_to_json(own).removesuffix("}"), ',"inner":{', ",".join(entries), "}}"])


def _dump_entry(name: str, saved: Saved) -> str:
    entry = f"{_to_json(name)}:{dump_saved(saved)}"
    if saved.finished:
        saved.entry = entry
    return entry


def _to_json(value: object) -> str:
    def dump(one: Saved | Snapshot) -> object:
        return [one.version, one.text] if isinstance(one, Snapshot) else _fields_of(one)

    return json.dumps(value, default=dump, ensure_ascii=False, separators=(",", ":"))


def _fields_of(saved: Saved) -> dict[str, Any]:
    """Omit the empty fields that no release requires, as each inner step saves them all again."""
    fields = {name: getattr(saved, name) for name in _FIELDS}
    if saved.is_legacy:
        return fields
    optional = {name: value for name in ("states", "error") if (value := getattr(saved, name))}
    return {**fields, "details": saved.details, "lost": saved.lost, **optional}


def load_saved(text: str) -> Saved:
    """Parse the stored JSON text of a step's or loop's record."""

    def load(data: dict[str, Any]) -> Saved:
        inner = {name: load(one) for name, one in data["inner"].items()}
        states = data.get("states", {}).items()
        return Saved(
            **{name: data[name] for name in _FIELDS} | {"inner": inner},
            details=data.get("details", {}),
            states={key: Snapshot(version, None, value) for key, (version, value) in states},
            error=load(data["error"]) if data.get("error") else None,
            lost=data.get("lost"),
            is_legacy="details" not in data,
        )

    return load(json.loads(text))


def load_value(text: str) -> Any:
    """Decode the stored text of a step's result or a loop's cursor."""
    return unpack(load_result(text), "step")
