"""Find the attributes that a task has assigned before a loop, and has not saved.

Django doesn't track changes, so only the code shows whether a loaded row differs from the database
because it is outdated, or because the task has changed it.
"""

from __future__ import annotations

import dis
from functools import lru_cache
from types import CodeType, FrameType
from typing import Final

_SAVES: Final = ("save", "asave", "bulk_update", "abulk_update")

Assignments = list[tuple[int, str]]
"""Pairs of an object's ``id()`` and the name of an attribute."""


def unsaved_assignments(frame: FrameType) -> Assignments:
    """Return each ``variable.attribute = ...`` above a frame's position, after the last save."""
    if not (found := _assignments(frame.f_code, frame.f_lasti)):
        return []
    variables = frame.f_locals
    return [(id(variables[name]), field) for name, field in found if name in variables]


@lru_cache(256)
def _assignments(code: CodeType, end: int) -> set[tuple[str, str]]:
    found: set[tuple[str, str]] = set()
    owners: dict[str, str] = {}
    variable = ""
    for one in dis.get_instructions(code):
        if one.offset >= end:
            break
        if one.opname == "STORE_ATTR":  # For +=, the object was loaded to read the attribute.
            found.add((variable or owners.get(one.argval, ""), one.argval))
        elif one.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            owners[one.argval] = variable
            if one.argval in _SAVES:
                found.clear()
        if "LOAD_FAST" in one.opname or one.opname == "LOAD_DEREF":
            variable = one.argrepr.split(", ")[-1]
        elif one.opname not in ("COPY", "EXTENDED_ARG"):
            variable = ""
    return found
