"""Find the attributes that a task has changed before a loop, and has not saved.

Django doesn't track changes, so only the code shows whether a loaded row differs from the database
because it is outdated, or because the task has changed it.
"""

from __future__ import annotations

import dis
import inspect
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import takewhile
from types import CodeType, FrameType, FunctionType
from typing import Final, NamedTuple

_SAVES: Final = ("save", "asave", "bulk_update", "abulk_update")
_MUTATORS: Final = ("append", "extend", "insert", "pop", "remove", "setdefault", "update")
_LOADS: Final = ("LOAD_ATTR", "LOAD_METHOD")


class Assignment(NamedTuple):
    """A change of the object whose ``id()`` is ``owner``, if that is known.

    ``name`` ends with "[]" for a change inside a list or a dict. A condition makes it uncertain.
    """

    owner: int | None
    name: str
    is_certain: bool


Assignments = list[Assignment]


@dataclass
class _Code:
    """What some code does after its last save. Attributes are pairs of a variable and a name."""

    changed: dict[tuple[str, str], bool] = field(default_factory=dict)
    attributes: set[tuple[str, str]] = field(default_factory=set)
    names: set[str] = field(default_factory=set)


def unsaved_assignments(frame: FrameType) -> Assignments:
    """Return the assignments above a frame's position, and in the functions that are used there."""
    code, variables = _read(frame.f_code, frame.f_lasti), frame.f_locals
    found = [
        Assignment(id(variables[variable]), name, is_certain)
        for (variable, name), is_certain in code.changed.items()
        if variable in variables
    ]
    helpers = [(None, variables.get(name, frame.f_globals.get(name))) for name in code.names]
    methods = [
        (id(variables[variable]), inspect.getattr_static(variables[variable], name, None))
        for variable, name in code.attributes
        if variable in variables
    ]
    for owner, function in (*helpers, *methods):
        if type(function) is FunctionType:
            changed = _read(function.__code__, len(function.__code__.co_code)).changed
            found += [Assignment(owner, name, False) for _, name in changed]
    return found


@lru_cache(256)
def _read(code: CodeType, end: int) -> _Code:
    found, variable, attribute, is_certain = _Code(), "", ("", ""), False
    owners: dict[str, str] = {}
    for one in takewhile(lambda one: one.offset < end, dis.get_instructions(code)):
        operation, name = one.opname, one.argval
        if operation == "FOR_ITER" or "JUMP" in operation:  # Only a plain loop reaches every row.
            is_certain = operation == "FOR_ITER"
        elif operation == "STORE_ATTR":  # For +=, the object was loaded to read the attribute.
            found.changed.setdefault((variable or owners.get(name, ""), name), is_certain)
        elif operation in _LOADS and name in _SAVES:
            found = _Code()
        elif operation in _LOADS and variable:
            owners[name] = variable
            found.attributes.add(attribute := (variable, name))
        elif operation == "STORE_SUBSCR" or (operation in _LOADS and name in _MUTATORS):
            found.changed.setdefault((attribute[0], f"{attribute[1]}[]"), False)
        if "LOAD_FAST" in operation or operation in ("LOAD_DEREF", "LOAD_GLOBAL"):
            names = name if isinstance(name, tuple) else (name,)
            found.names.update(names)
            variable = names[-1]
        elif operation not in ("COPY", "EXTENDED_ARG"):
            variable = ""
        if operation == "POP_TOP" or operation.startswith("STORE_"):  # The statement has ended.
            attribute = "", ""
    return found
