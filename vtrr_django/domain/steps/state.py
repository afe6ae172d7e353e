"""What a resumable job has finished, and the format in which that is stored."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from vtrr_django.domain.payloads.payload import dump_result, load_result
from vtrr_django.domain.payloads.typed_values import unpack
from vtrr_django.exceptions import ValidationError

STEPS_OPTION: Final = "steps"
"""The payload option of a job that has saved state. It has the job's first ``enqueued_at``.

The state has the same time, so it follows a requeued job, but not another job with the same id.
"""


@dataclass(slots=True)
class Saved:
    """A finished step, or the position of a loop. An instance is never changed.

    Attributes:
        value: The step's result or the loop's cursor, from :func:`dump_value`.
        done: The number of finished items, or None for a step.
        end: The key of a queryset's last row when the loop began.
        item: The key of its row that has begun, but is not finished.
        inner: The steps and loops inside the first unfinished item.
        size: The bytes of the values, and of the names in ``inner``.
    """

    value: str = "null"
    finished: bool = False
    done: int | None = None
    total: int | None = None
    end: str = ""
    item: str = ""
    inner: Mapping[str, Saved] = field(default_factory=dict)
    size: int = field(init=False, default=0)

    def __post_init__(self) -> None:
        inner = sum(len(name) + one.size for name, one in self.inner.items())
        self.size = len(self.value.encode()) + inner


_FIELDS: Final = ("value", "finished", "done", "total", "end", "item", "inner")


def dump_saved(saved: Saved) -> str:
    """Return the JSON text of a row."""
    return json.dumps(
        saved,
        default=lambda one: {name: getattr(one, name) for name in _FIELDS},
        ensure_ascii=False,
        separators=(",", ":"),
    )


def load_saved(text: str) -> Saved:
    """Reverse :func:`dump_saved`."""

    def load(data: dict[str, Any]) -> Saved:
        inner = {name: load(one) for name, one in data["inner"].items()}
        return Saved(**{name: data[name] for name in _FIELDS} | {"inner": inner})

    return load(json.loads(text))


def load_value(text: str) -> Any:
    """Reverse :meth:`State.dump_value`."""
    return unpack(load_result(text), "step")


class Scope:
    """The steps and loops of a job, or of one item of a loop.

    Attributes:
        names: Those that this run has reached.
        is_open: False once the item has ended.
    """

    def __init__(self, saved: Mapping[str, Saved], on_change: Callable[[str], None]) -> None:
        self.saved = dict(saved)
        self.names: set[str] = set()
        self.is_open = True
        self._on_change = on_change

    def claim(self, name: str, *, is_loop: bool) -> Saved | None:
        """Use a name for the first time, and return what was saved under it."""
        if name in self.names:
            raise ValidationError(
                f"step {name!r}",
                "This name has already been used. Give each step its own name, or write the loop "
                "with iterate(), in which each item has its own names.",
            )
        saved = self.saved.get(name)
        if saved is not None and is_loop == (saved.done is None):
            raise ValidationError(
                f"step {name!r}",
                f"This name was saved by {'step' if is_loop else 'iterate'}(). Use another name, "
                "or restart the job.",
            )
        self.names.add(name)
        return saved

    def put(self, name: str, saved: Saved) -> None:
        """Record progress."""
        if self.is_open:
            self.saved[name] = saved
            self._on_change(name)


class State(Scope):
    """A job's outermost scope. Another thread may save it, and neither thread takes a lock."""

    def __init__(self, saved: Mapping[str, Saved], max_bytes: int) -> None:
        self._changed: set[str] = set()
        super().__init__(saved, self._changed.add)
        self._max_bytes = max_bytes
        self._size = sum(len(name) + one.size for name, one in saved.items())
        self.has_progressed = False

    def put(self, name: str, saved: Saved) -> None:
        before = self.saved.get(name)
        self._size += saved.size - before.size if before else saved.size + len(name)
        super().put(name, saved)

    def dump_value(self, name: str, value: object, replaces: str = "") -> str:
        """Return a step's result or a cursor as text, or raise ValidationError."""
        room = self._max_bytes - self._size - len(name) + len(replaces)
        try:
            if len(text := dump_result(value, max_bytes=max(room, 1))) <= room:
                return text
        except ValidationError as error:
            if "MAX_RESULT_BYTES" not in error.problem:
                path = f"step {name!r}{error.path.removeprefix('result')}"
                raise ValidationError(path, error.problem.replace(". Pass ", ". Return ")) from None
        raise ValidationError(
            f"step {name!r}",
            f"The job's saved steps would exceed MAX_RESULT_BYTES ({self._max_bytes:,} bytes). "
            "Store the data elsewhere and return its key.",
        )

    def take_changes(self) -> dict[str, Saved]:
        """Return what has not been saved. Call :meth:`restore_changes` if saving it fails."""
        names = self._changed.copy()
        self._changed.difference_update(names)
        return {name: self.saved[name] for name in names}

    def restore_changes(self, changes: Mapping[str, Saved]) -> None:
        self._changed.update(changes)
