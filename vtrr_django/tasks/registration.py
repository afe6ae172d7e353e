"""Decide whether a task may replace an earlier one with the same name.

Where a function is defined proves nothing, because a decorator or a factory makes many functions
from the same lines.
"""

from __future__ import annotations

import inspect
import sys
import traceback
from types import CodeType, FunctionType, MethodType
from typing import Any, Final

_TEST_VARIABLES: Final = {
    ("unittest.case", "run"): "self",
    ("_pytest.runner", "runtestprotocol"): "item",
}
"""The functions that run one test, and the variable in which each has it."""


class Registration:
    """A task's function and options, and the import, shell statement or test that gave them."""

    def __init__(self, function: Any, options: object = None) -> None:
        self.function, self.options = function, options
        self._source: object = None
        self._run: object = None
        for frame, _ in traceback.walk_stack(sys._getframe()):
            code, names = frame.f_code, frame.f_globals
            if code.co_name == "<module>" and code.co_filename == names.get("__file__"):
                # Each import or reload of a file creates a new code object.
                self._source, self._run = code.co_filename, code
                break
            if "__file__" not in names and (name := _defined_name(code, function)):
                self._source, self._run = (id(names), name), code
                break
            if variable := _TEST_VARIABLES.get((names.get("__name__", ""), code.co_name)):
                self._source = getattr(function, "__code__", object())
                self._run = frame.f_locals.get(variable)
                break

    def replaces(self, earlier: Registration) -> bool:
        """Return whether this is the same task, or a later run of its source has made it."""
        if self._source == earlier._source and self._run is not earlier._run:
            return True
        return self.options == earlier.options and is_same(self.function, earlier.function, set())


def _defined_name(code: CodeType, function: Any) -> str | None:
    """Return the function's name if ``code``, such as a shell's statement, has its ``def``."""
    if code.co_name != "<module>":
        return None
    own = getattr(inspect.unwrap(function), "__code__", None)
    if own is None or not any(one is own for one in code.co_consts):
        return None
    return None if own.co_name == "<lambda>" else str(own.co_name)


def is_same(first: object, second: object, compared: set[tuple[int, int]]) -> bool:
    """Return whether two objects are identical, or functions with the same code and variables."""
    if first is second or (id(first), id(second)) in compared:
        return True
    if isinstance(first, MethodType):
        return first == second
    if not (isinstance(first, FunctionType) and isinstance(second, FunctionType)):
        return False
    if first.__code__ != second.__code__ or first.__globals__ is not second.__globals__:
        return False
    compared.add((id(first), id(second)))
    ours, theirs = _variables(first), _variables(second)
    return ours.keys() == theirs.keys() and all(
        is_same(value, theirs[key], compared) for key, value in ours.items()
    )


def _variables(function: FunctionType) -> dict[tuple[str, object], object]:
    """Return what can distinguish a function from another with the same code."""
    kinds: dict[str, dict[Any, object]] = {
        "closure": dict(enumerate(map(_contents, function.__closure__ or ()))),
        "default": dict(enumerate(function.__defaults__ or ())),
        "keyword": function.__kwdefaults__ or {},
        "attribute": vars(function),
    }
    return {(kind, key): value for kind, values in kinds.items() for key, value in values.items()}


def _contents(cell: Any) -> object:
    try:
        return cell.cell_contents
    except ValueError:  # The variable has no value yet, so it may get any.
        return cell
