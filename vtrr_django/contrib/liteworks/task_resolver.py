"""Map liteworks message types to registered tasks, and validate their arguments."""

from __future__ import annotations

import difflib
import re
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import fields
from typing import Any, NamedTuple

from vtrr_django.conf import get_settings
from vtrr_django.domain.values import check_task_name, describe
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.queue import Queue
from vtrr_django.tasks.message_types import decode
from vtrr_django.tasks.task import BaseTask, Handler, Task


class ResolvedTask(NamedTuple):
    """A task name, and its task or handler if it is registered in this process."""

    name: str
    runnable: BaseTask | None = None

    @property
    def fields(self) -> frozenset[str]:
        """The names of the message's fields, if known."""
        if not isinstance(self.runnable, Handler):
            return frozenset()
        message_type: Any = self.runnable.message_type
        return frozenset(field.name for field in fields(message_type))

    def matches(self, type_name: str) -> bool:
        """Return whether a message type has one of this target's names."""
        return not {type_name, _short_name(type_name)}.isdisjoint(
            _aliases(self.name, self.runnable)
        )


class TaskResolver:
    """Looks up a queue's tasks, applying the ``--task`` and ``--map`` options."""

    def __init__(self, queue: Queue, task: str | None, mapping: Mapping[str, str]) -> None:
        self._queue = queue.name
        self._runnables = queue.runnables
        self._by_alias: dict[str, set[str]] = {}
        for name, runnable in queue.runnables.items():
            for alias in _aliases(name, runnable):
                self._by_alias.setdefault(alias, set()).add(name)
        self.unknown_fields: Counter[tuple[str, str]] = Counter()
        self.fixed_target = None if task is None else self._resolve_option(task, "--task")
        self._mapping = {
            alias: self._resolve_option(name, f"--map {alias}") for alias, name in mapping.items()
        }

    def resolve(self, type_name: str) -> ResolvedTask:
        """Return the target for a message type. Reject an unknown or ambiguous type."""
        known = self._mapping.get(type_name)
        if known is None:
            known = self._find(type_name, "payload", f"--map {_printable(type_name)}=NAME")
        if known is None and get_settings().standalone:
            # "vtrr import" loads no handlers. Workers look them up by the name of the class.
            return ResolvedTask(check_task_name(_short_name(type_name), "payload"))
        if known is None:
            registered = ", ".join(self._runnables) or "none"
            raise ValidationError(
                "payload",
                f"The type {describe(type_name)} is not registered on queue {self._queue!r} "
                f"(registered: {registered}).{_suggestion(type_name, self._by_alias)} Register a "
                "handler in the tasks.py of an installed app, or use "
                f"--map {_printable(type_name)}=NAME.",
            )
        return known

    def check(self, target: ResolvedTask, data: dict[str, Any]) -> None:
        """Reject arguments that the target can't be called with."""
        if isinstance(target.runnable, Task):
            target.runnable.check_call([], data, "payload")
        elif isinstance(target.runnable, Handler):
            self._check_message(target, target.runnable.message_type, data)

    def _check_message(
        self, target: ResolvedTask, message_type: type, data: dict[str, Any]
    ) -> None:
        unknown: list[str] = []
        try:
            decode(message_type, data, on_unknown=unknown.append)
        except ValidationError:
            raise
        except Exception as error:  # A dataclass's __post_init__() can raise anything.
            raise ValidationError(
                "payload",
                f"Creating {target.name} from these fields raised {error!r}.",
            ) from error
        if data and not target.fields & data.keys():
            raise ValidationError(
                "payload",
                f"Contains none of the fields of {target.name} "
                f"({', '.join(sorted(target.fields))}). Specify the key that holds them with "
                "--data-key.",
            )
        self.unknown_fields.update((target.name, path) for path in unknown[:20])

    def _resolve_option(self, value: str, option: str) -> ResolvedTask:
        """Resolve an option. Any name is accepted if the queue has no registered tasks."""
        target = self._find(value, option, option)
        if target is not None:
            return target
        if self._runnables:
            raise ValidationError(
                option,
                f"{describe(value)} is not registered on queue {self._queue!r} (registered: "
                f"{', '.join(self._runnables)}).{_suggestion(value, self._by_alias)} Tasks are "
                "loaded from the tasks.py of each installed app.",
            )
        return ResolvedTask(check_task_name(value, option))

    def _find(self, value: str, path: str, option: str) -> ResolvedTask | None:
        if value in self._runnables:
            return ResolvedTask(value, self._runnables[value])
        names = self._by_alias.get(value) or self._by_alias.get(_short_name(value)) or set()
        if len(names) > 1:
            raise ValidationError(
                path,
                f"{describe(value)} matches several tasks: {', '.join(sorted(names))}. Specify "
                f"the full name with {option}.",
            )
        for name in names:
            return ResolvedTask(name, self._runnables[name])
        return None


def _aliases(name: str, runnable: BaseTask | None) -> Iterable[str]:
    yield from (name, _short_name(name))
    if isinstance(runnable, Handler):
        message_type = runnable.message_type
        yield from (message_type.__name__, f"{message_type.__module__}.{message_type.__qualname__}")


def _short_name(name: str) -> str:
    """Return the last part of a dotted name."""
    return re.split("[.:]", name)[-1]


def _suggestion(name: str, known: Iterable[str]) -> str:
    close = difflib.get_close_matches(name, list(known), n=1)
    return f" Did you mean {close[0]!r}?" if close else ""


def _printable(type_name: str) -> str:
    return type_name if type_name.isprintable() and len(type_name) <= 100 else "TYPE"
