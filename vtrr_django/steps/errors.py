"""Save an exception that a job has caught, so that a later run can raise an equal one."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace
from enum import Enum
from pkgutil import resolve_name
from types import FrameType, FunctionType
from typing import Any, Final, NoReturn

from vtrr_django.domain.job.steps import StepMethods
from vtrr_django.domain.values import simplify
from vtrr_django.steps.codec import StepCodec, Unsupported
from vtrr_django.steps.records import Saved, Snapshots, refuse

MAX_LENGTH: Final = 100_000

_UNTIL_RETRY: Final = ("returned", "changes", "same_attempt")
"""The keys of a loop's ``details`` that a retry drops, so that it rereads the failed item."""

ERROR_HINT: Final = "Catch it inside the step's function or the item."


class _StandIn:
    """Replaces an unsaveable object in an exception. Only its text and numeric attributes work."""

    def __init__(self, step: str, parts: dict[str, Any]) -> None:
        vars(self).update(parts["numbers"], _step=step, _parts=parts)

    def __repr__(self) -> str:
        return str(self._parts["repr"])

    def __str__(self) -> str:
        return str(self._parts["str"])

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        self._refuse()

    def _refuse(self, *args: object) -> NoReturn:
        kind = self._parts["class"]
        problem = f"It raised an exception in an earlier run, whose {kind} could not be saved."
        refuse(self._step, f"{problem} {ERROR_HINT}")

    __bool__ = __call__ = __eq__ = __getitem__ = __hash__ = __iter__ = __len__ = _refuse


class _ErrorCodec(StepCodec):
    """Also encodes exceptions, bypassing their constructors because few accept their ``args``.

    ``replaced`` has the attribute name and value of each object that became a ``_StandIn``.
    """

    def __init__(self, step: str) -> None:
        self._step, self._attribute = step, ""
        self._errors: list[Exception] = []
        self.replaced: list[tuple[str, object]] = []

    def encode_other(self, value: Any) -> Any:
        if isinstance(value, _StandIn):
            return {"$object": value._parts}
        if isinstance(value, Enum):
            return {"$enum": [_path_of(type(value)), self.encode(value.value)]}
        if isinstance(value, Exception):
            is_self = bool(self._errors) and value is self._errors[-1]
            return {"$self": None} if is_self else {"$error": self._encode_error(value)}
        try:
            return super().encode_other(simplify(value))
        except Unsupported:
            self.replaced.append((self._attribute, value))
            texts = {"class": type(value).__name__, "repr": repr(value), "str": str(value)}
            return {"$object": {**texts, "numbers": _numbers(value)}}

    def _encode_error(self, error: Exception) -> list[Any]:
        _, args, *rest = _builtin(type(error)).__reduce__(error)
        attributes: dict[str, Any] = {"args": error.args, **(rest[0] if rest else {})}
        for name in getattr(type(error), "__slots__", ()):
            attributes[name] = getattr(error, name)
        self._errors.append(error)
        for name, value in attributes.items():
            self._attribute = name
            attributes[name] = self.encode(value)
        self._errors.pop()
        self._attribute = "args"
        return [_path_of(type(error)), self.encode(args), attributes]

    def decode_other(self, kind: str, data: Any) -> Any:
        match kind:
            case "object":
                return _StandIn(self._step, data)
            case "enum":
                return _find_class(data[0], Enum)(self.decode(data[1]))
            case "self":
                return self._errors[-1]
            case "error":
                return self._decode_error(*data)
        return super().decode_other(kind, data)

    def _decode_error(self, path: str, args: Any, attributes: dict[str, Any]) -> Exception:
        kind, args = _find_class(path, Exception), self.decode(args)
        error = _builtin(kind).__new__(kind, *args)
        _builtin(kind).__init__(error, *args)
        self._errors.append(error)
        for name, value in attributes.items():
            BaseException.__setattr__(error, name, self.decode(value))
        return self._errors.pop()


def _numbers(value: object) -> dict[str, Any]:
    """Return numeric attributes, such as a status code. Others may contain credentials."""
    attributes = getattr(value, "__dict__", {}).items()
    return {name: one for name, one in attributes if type(one) in (int, float, bool)}


def _builtin(kind: type) -> Any:
    while kind.__module__ != "builtins":
        kind = kind.__base__ or BaseException
    return kind


def _path_of(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"


def _find_class(path: str, base: type) -> Any:
    if "<locals>" in path:  # The class cannot be imported, so use its newest definition.
        return [kind for kind in _subclasses(base) if _path_of(kind) == path][-1]
    if not issubclass(kind := resolve_name(path), base):
        raise TypeError(f"{path} is not a subclass of {base.__name__}.")
    return kind


def _subclasses(base: type) -> Iterator[type]:
    kinds: list[type] = base.__subclasses__()
    for kind in kinds:
        yield kind
        yield from _subclasses(kind)


class Raised:
    """An exception from a step or loop. ``saved`` encodes it, so that a later run can raise it."""

    def __init__(self, name: str, error: BaseException, states: Snapshots) -> None:
        self.name, self.error, self._codec = name, error, _ErrorCodec(name)
        details = {"class": type(error).__name__}
        self.saved = Saved(self._dump(), details=details, states=states)

    def _dump(self) -> str:
        """Return the exception as text, or "" if the text would not restore an equal one."""
        try:
            copy = self._codec.load(text := self._codec.dump(self.error))
            is_equal = type(copy) is type(self.error) and str(copy) == str(self.error)
        except Exception:  # noqa: BLE001 - an exception's methods can raise anything
            return ""
        return text if is_equal and len(text) <= MAX_LENGTH else ""

    def can_replay(self) -> bool:
        """Return whether a later run can raise this again, with all that ``except`` may read."""
        traceback = self.error.__traceback__
        names = _names_in(traceback.tb_frame) if traceback else set()
        if not self.saved.value or names & {"__cause__", "__context__"}:
            return False
        if traceback and traceback.tb_frame.f_code is StepMethods.astep.__code__:
            # It is the result of an asyncio task, as in gather(), so any code may read it.
            return not self._codec.replaced
        # An exception can pass unknown attributes on to an object, as urllib's does with read().
        values = {name for name, one in vars(self.error).items() if not callable(one)}
        unknown = names - values - set(dir(type(self.error)))
        forwarded = unknown if hasattr(type(self.error), "__getattr__") else ()
        return all(
            _only_numbers(value, names)
            if attribute.lstrip("_") in names
            else set(dir(value)).isdisjoint(forwarded)
            for attribute, value in self._codec.replaced
        )


def _names_in(frame: FrameType) -> set[str]:
    """Return the names in a frame's code, and in the global functions that it refers to."""
    names = frame.f_code.co_names
    helpers = (one for one in map(frame.f_globals.get, names) if type(one) is FunctionType)
    return set(names).union(*(one.__code__.co_names for one in helpers))


def _only_numbers(value: object, names: Collection[str]) -> bool:
    used = set(dir(value)).intersection(names)
    return bool(used) and used <= _numbers(value).keys()


def load_error(name: str, saved: Saved) -> Exception:
    """Recreate the exception that step ``name`` raised earlier, or raise ValidationError."""
    try:
        error: Exception = _ErrorCodec(name).load(saved.value)
    except Exception:  # noqa: BLE001 - importing a class can raise anything
        refuse(
            name,
            f"It raised {saved.details['class']} in an earlier run, which cannot be recreated. "
            f"{ERROR_HINT} Requeue the job to try the step again.",
        )
    return error


def without_errors(saved: Saved) -> Saved:
    """Return a record without the exceptions of unfinished steps and loops, so they run again."""
    inner = {name: without_errors(one) for name, one in saved.inner.items()}
    inner = {name: one for name, one in inner.items() if one.has_progress}
    details = {name: one for name, one in saved.details.items() if name not in _UNTIL_RETRY}
    if saved.finished or (saved.error, inner, details) == (None, saved.inner, saved.details):
        return saved
    return replace(saved, inner=inner, details=details, error=None)
