"""Save an exception that a job has caught, so that a later run can raise an equal one."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from enum import Enum
from pkgutil import resolve_name
from typing import Any, Final, NoReturn

from vtrr_django.domain.values import simplify
from vtrr_django.steps.codec import StepCodec, Unsupported
from vtrr_django.steps.records import FURTHEST, Saved, Snapshots, refuse

MAX_LENGTH: Final = 100_000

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

    ``is_partial`` is whether an object became a ``_StandIn``.
    """

    def __init__(self, step: str) -> None:
        self._step, self.is_partial = step, False
        self._errors: list[Exception] = []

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
            self.is_partial = True
            texts = {"class": type(value).__name__, "repr": repr(value), "str": str(value)}
            return {"$object": {**texts, "numbers": _numbers(value)}}

    def _encode_error(self, error: Exception) -> list[Any]:
        _, args, *rest = _builtin(type(error)).__reduce__(error)
        attributes: dict[str, Any] = {"args": error.args, **(rest[0] if rest else {})}
        for name in getattr(type(error), "__slots__", ()):
            attributes[name] = getattr(error, name)
        self._errors.append(error)
        attributes = {name: self.encode(value) for name, value in attributes.items()}
        self._errors.pop()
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
    """An exception from a step or loop. ``saved`` encodes it, so that a later run can raise it.

    ``is_whole`` is whether that has everything that an ``except`` block may read.
    """

    def __init__(self, name: str, error: BaseException, states: Snapshots) -> None:
        self.name, self.error, self._codec = name, error, _ErrorCodec(name)
        self.saved = Saved(
            text := self._dump(), details={"class": type(error).__name__}, states=states
        )
        self.is_whole = text and not (
            self._codec.is_partial or error.__cause__ or error.__context__
        )

    def _dump(self) -> str:
        """Return the exception as text, or "" if the text would not restore an equal one."""
        try:
            copy = self._codec.load(text := self._codec.dump(self.error))
            is_equal = type(copy) is type(self.error) and str(copy) == str(self.error)
        except Exception:  # noqa: BLE001 - an exception's methods can raise anything
            return ""
        return text if is_equal and len(text) <= MAX_LENGTH else ""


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


def causes_of(error: BaseException) -> list[BaseException]:
    """Return an exception and those that it was explicitly raised for, as with ``from``."""
    found = [error]
    for one in found:
        others = [one.__cause__, vars(one).get("exc")]  # A retry has the second.
        for other in (*others, *(one.exceptions if isinstance(one, BaseExceptionGroup) else ())):
            if isinstance(other, BaseException) and not any(other is known for known in found):
                found.append(other)
    return found


def for_retry(saved: Saved) -> Saved:
    """Return a record without what only a yield or a crash replays, so that it is tried again."""
    if saved.finished or (saved.error and saved.error.finished):
        return saved
    inner = {name: for_retry(one) for name, one in saved.inner.items()}
    inner = {name: one for name, one in inner.items() if one.has_progress or name == FURTHEST}
    inner = {} if inner.keys() == {FURTHEST} else inner
    dropped = ("changes", "begun") if saved.details.get("until_retry") else ("changes",)
    details = {name: one for name, one in saved.details.items() if name not in dropped}
    if (saved.error, inner, details) == (None, saved.inner, saved.details):
        return saved
    return replace(saved, inner=inner, details=details, error=None)
