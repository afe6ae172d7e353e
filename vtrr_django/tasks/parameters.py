"""Checks of a job's arguments against the parameters of its task."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any

from vtrr_django.domain.hints import name_hint, question, suggest
from vtrr_django.domain.values import simplify
from vtrr_django.exceptions import ValidationError
from vtrr_django.tasks.job_options import USING_ONLY

_MAX_CACHED_SHAPES = 100
_MAX_HINTS = 3
_MAX_PROBLEM = 300
_CELERY_OPTIONS = {"countdown": "delay", "eta": "scheduled_at"}
_QUEUE_ADVICE = {
    "concurrency": "To cap running jobs, give the task a queue with a LIMIT or PARTITION_LIMIT.",
    "queue": 'To choose a queue, declare the task with @get_queue("name").task.',
    "rate_limit": "To limit the rate, give the task a queue with a RATE or PARTITION_RATE.",
}
_SELF_NAMES = {"self", "task", "context", "ctx", ""}
"""What a task's first parameter is commonly called, without leading and trailing underscores."""
_POSITIONAL = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
_FORWARDING = [inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD]


def task_signature(function: Callable[..., Any], name: str, *, bind: bool) -> inspect.Signature:
    """Return the signature of a task's function without ``self``, or raise TypeError."""
    signature = inspect.signature(function)
    parameters = list(signature.parameters.values())
    kind = parameters[0].kind if parameters else None
    if not bind or kind is inspect.Parameter.VAR_POSITIONAL:
        return signature
    if kind not in _POSITIONAL:
        raise TypeError(
            f"Task {name}{signature} must take self as its first argument, as in def task(self, "
            "...). Otherwise, use @queue.task(bind=False)."
        )
    return signature.replace(parameters=parameters[1:])


def require_self(function: Callable[..., Any], name: str) -> None:
    """Raise TypeError if a task's first parameter seems to be meant for a job's argument."""
    first = next(iter(inspect.signature(function).parameters.values()))
    annotated = str(first.annotation).strip("'>").endswith(("Task", "TaskContext"))
    if first.kind in _POSITIONAL and not (annotated or first.name.strip("_") in _SELF_NAMES):
        raise TypeError(
            f"The first parameter of task {name}, {first.name!r}, would receive the task's self "
            "instead of a job's argument. Add a self parameter, or use @queue.task(bind=False). If "
            "it is meant for self, use bind=True."
        )


def celery_hint(names: Collection[str]) -> str:
    """Return text to append to an error, naming our option for ``countdown`` or ``eta``, or ""."""
    return "".join(
        f" To run a job later, use {ours}= instead of Celery's {theirs}=."
        for theirs, ours in _CELERY_OPTIONS.items()
        if theirs in names
    )


def option_hints(unknown: Iterable[object], valid: Collection[str]) -> str:
    """Return text to append to an error about unknown options of a task or a job, or ""."""
    hints = []
    for name in sorted(map(str, unknown))[:_MAX_HINTS]:
        if _CELERY_OPTIONS.get(name) in valid:
            hints.append(celery_hint([name]))
        elif hint := name_hint(name, valid):
            hints.append(hint)
        elif name in _QUEUE_ADVICE:
            hints.append(f" {_QUEUE_ADVICE[name]}")
    return "".join(hints)


class Parameters:
    """Checks a job's arguments against ``signature``, which omits the task's ``self``.

    ``name`` is the task's name. ``options`` are the names that ``enqueue()`` uses itself.
    """

    def __init__(
        self, name: str, signature: inspect.Signature, options: Collection[str] = ()
    ) -> None:
        self._options = options
        self._name = name
        self._signature = signature
        self._valid_shapes: set[object] = set()
        self._shadowed = [
            (index, param)
            for index, param in enumerate(signature.parameters.values())
            if param.name in options
            and param.kind in (param.POSITIONAL_OR_KEYWORD, param.KEYWORD_ONLY)
        ]
        kinds = [param.kind for param in signature.parameters.values()]
        self._takes_any = inspect.Parameter.VAR_KEYWORD in kinds
        self._declares_nothing = kinds == _FORWARDING
        self.may_clash = self._takes_any or bool(self._shadowed)

    def check(self, args: Sequence[Any], kwargs: Mapping[str, Any], path: str) -> None:
        """Raise a ValidationError for ``path`` if the arguments don't match the signature."""
        # Only the number and names of the arguments matter, and those rarely vary.
        shape = (len(args), *map(str, kwargs)) if kwargs else len(args)
        if shape in self._valid_shapes:
            return
        try:
            self._signature.bind(*args, **{simplify(key): None for key in kwargs})
        except TypeError as error:
            problem = self._explain(error, args, kwargs)
            raise ValidationError(
                path or "args",
                f"The arguments do not match {self._name}{self._signature}: {problem}",
            ) from None
        if len(self._valid_shapes) < _MAX_CACHED_SHAPES:
            self._valid_shapes.add(shape)

    def _explain(self, error: TypeError, args: Sequence[Any], kwargs: Mapping[str, Any]) -> str:
        """Name an unknown keyword first. Python would report the parameter that it misspells."""
        parameters = self._signature.parameters
        unknown = [str(name) for name in kwargs if not self._takes_any and name not in parameters]
        problem = f"got an unexpected keyword argument {unknown[0]!r}" if unknown else str(error)
        hints = [self._keyword_hint(name) for name in unknown[:_MAX_HINTS]]
        hints += [
            f" {_shadow_hint(param.name)}"
            for param in self._without_value(args, kwargs)
            if param.default is param.empty
        ]
        return f"{problem[:_MAX_PROBLEM]}.{''.join(hints)}"

    def _keyword_hint(self, name: str) -> str:
        if name in USING_ONLY:
            return f" To set the job's option, use task.using({name}=...).enqueue(...)."
        return (
            question(suggest(name, self._signature.parameters, {}))
            or celery_hint([name])
            or option_hints([name], self._options)
        )

    def celery_hint(self, names: Iterable[str]) -> str:
        return celery_hint([name for name in names if name not in self._signature.parameters])

    def refuse_ambiguous(self, args: Sequence[Any], keywords: Mapping[str, Any]) -> None:
        """Raise a ValidationError if a keyword of ``enqueue()`` is an option, but may be data."""
        if self.may_clash and (names := self._ambiguous(args, keywords)):
            # After using(), the tenant would become an argument of the task too.
            moved = dict.fromkeys([names[0], *keywords.keys() & {"partition_key"}])
            options = ", ".join(f"{name}=..." for name in moved)
            raise ValidationError(
                names[0],
                f"Both enqueue() and the task {self._name}{self._signature} could take "
                f"{', '.join(names)}. For an argument of the task, use "
                f'task.enqueue(kwargs={{"{names[0]}": ...}}). For an option of the job, use '
                f"task.using({options}).enqueue(...), which passes every keyword to the task.",
            )

    def refuse_bare_items(self, items: Sequence[Mapping[str, Any]]) -> None:
        """Likewise for an item of ``queue()`` that only has options, and so may be a record."""
        for index, item in enumerate(items if self.may_clash else ()):
            if "args" not in item and "kwargs" not in item and (names := self._ambiguous((), item)):
                raise ValidationError(
                    f"tasks[{index}].{names[0]}",
                    f"Both queue() and the task {self._name}{self._signature} could take "
                    f"{', '.join(names)}. For an argument of the task, write the item as "
                    f'{{"kwargs": {{"{names[0]}": ...}}}}. For an option of the job, add '
                    f'"kwargs": {{}} to it, or use task.using({names[0]}=...).queue(...).',
                )

    def _ambiguous(self, args: Sequence[Any], keywords: Mapping[str, Any]) -> list[str]:
        options = [name for name in keywords if name in self._options]
        kwargs = keywords.get("kwargs")
        possible = {param.name for param in self._without_value(args, kwargs or {})}
        # A record that was spread into the call would usually have other fields as well.
        has_arguments = len(options) + ("kwargs" in keywords) < len(keywords)
        if self._takes_any and (has_arguments or (kwargs is None and not self._declares_nothing)):
            named = {param.name for _, param in self._shadowed}
            given = kwargs if isinstance(kwargs, Mapping) else ()
            possible |= {*options} - named - {*given, "partition_key"}
        return [name for name in options if name in possible]

    def _without_value(self, args: object, kwargs: object) -> list[inspect.Parameter]:
        if not isinstance(args, Sequence) or not isinstance(kwargs, Mapping):
            return []  # rejected when the payload is validated
        return [
            param
            for index, param in self._shadowed
            if param.name not in kwargs and (param.kind is param.KEYWORD_ONLY or index >= len(args))
        ]


def _shadow_hint(name: str) -> str:
    return (
        f"{name}= is a job option and is not passed to the task. To set the task's parameter, use "
        f'kwargs={{"{name}": ...}}, or task.using(...).enqueue({name}=...).'
    )
