"""Tell from a project's code which tasks may call ``iterate()``."""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any, Final
from weakref import WeakKeyDictionary

from django.apps import apps

METHODS: Final = frozenset({"iterate", "aiterate"})

_LOOP: Final = re.compile(rb"\.a?iterate\(")
_NO_HELPER: Final = re.compile(r"tasks\.py|tests?\.py|test_.*")
_LIBRARIES: Final = frozenset({"site-packages", "dist-packages", "vtrr_django"})

_answers: WeakKeyDictionary[FunctionType, bool] = WeakKeyDictionary()


def may_loop(task: object) -> bool:
    """Return whether a task's own code has a loop, or the project has one that any could call."""
    if type(task) is not FunctionType:
        return False
    if task not in _answers:
        package = str(task.__module__).partition(".")[0]
        _answers[task] = any(looping_functions(task)) or _has_looping_helper(package)
    return _answers[task]


@cache
def _has_looping_helper(package: str) -> bool:
    """Search the project's modules, including those that a task only imports when it runs."""

    def is_own(path: Path) -> bool:
        return package in path.parts or _LIBRARIES.isdisjoint(path.parts)

    paths = {
        Path(str(inspect.getattr_static(module, "__file__", "")))
        for name, module in sys.modules.copy().items()
        if name.partition(".")[0] not in sys.stdlib_module_names
    }
    for folder in filter(is_own, (Path(app.path) for app in apps.app_configs.values())):
        paths.update(folder.glob("*.py"), folder.glob("*/*.py"))
    for path in filter(is_own, paths):
        with suppress(OSError):  # The module has no file.
            if not _NO_HELPER.fullmatch(path.name) and _LOOP.search(path.read_bytes()):
                return True
    return False


def looping_functions(task: Any) -> Iterator[FunctionType]:
    """Yield the functions under a task's decorators that may call iterate(). Read no source."""
    function = inspect.unwrap(task)
    functions = [function] if type(function) is FunctionType else []
    for function in functions:
        if _may_iterate(function.__code__, function.__globals__, set()):
            yield function
        for cell in function.__closure__ or ():  # A decorator may not use functools.wraps().
            with suppress(ValueError):  # The cell is empty.
                if type(inner := cell.cell_contents) is FunctionType and inner not in functions:
                    functions.append(inner)


def _may_iterate(code: CodeType, namespace: dict[str, Any], seen: set[CodeType]) -> bool:
    """Follow the functions and classes that some code names in its own module."""
    seen.add(code)
    others = [value for value in code.co_consts if isinstance(value, CodeType)]
    for value in map(namespace.get, code.co_names):
        for member in vars(value).values() if issubclass(type(value), type) else [value]:
            if type(member) is FunctionType and member.__globals__ is namespace:
                others.append(member.__code__)
    return not METHODS.isdisjoint(code.co_names) or any(
        _may_iterate(other, namespace, seen) for other in others if other not in seen
    )
