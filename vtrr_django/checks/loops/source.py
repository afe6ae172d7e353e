"""Find the source of a task, and of the functions in its module that it calls."""

from __future__ import annotations

import ast
import warnings
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from types import FunctionType

from vtrr_django.checks.loops.body import Body, Definition
from vtrr_django.steps.source import METHODS


def parse_file(path: str) -> list[Definition]:
    """Return all function definitions in a file, or none if it can't be read."""
    with suppress(OSError, SyntaxError, ValueError), warnings.catch_warnings(action="ignore"):
        tree = ast.parse(Path(path).read_bytes())
        return [node for node in ast.walk(tree) if isinstance(node, Definition)]
    return []


def task_bodies(
    function: FunctionType, definitions: list[Definition], *, bind: bool, base: object
) -> Iterator[Body]:
    """Yield the body of a task, and those of the functions that it calls directly."""
    code = function.__code__
    methods = frozenset(name for name in METHODS if not hasattr(base, name))
    jobs = {code.co_varnames[0]: methods} if bind and code.co_argcount else {}
    pending = [
        (node, jobs)
        for node in definitions
        if node.name == code.co_name
        and (node.decorator_list[0] if node.decorator_list else node).lineno == code.co_firstlineno
    ]
    top_level = {node.name: node for node in definitions if node.col_offset == 0}
    for definition, jobs in pending:
        yield (body := Body(definition, jobs))
        nested = {node.name: node for node in body.parents if isinstance(node, Definition)}
        for call in body.parents:
            if not isinstance(call, ast.Call) or not isinstance(call.func, ast.Name):
                continue
            if callee := nested.get(call.func.id) or top_level.get(call.func.id):
                names = [arg.arg for arg in callee.args.posonlyargs + callee.args.args]
                given = dict(zip(names, call.args, strict=False))
                given |= {keyword.arg: keyword.value for keyword in call.keywords if keyword.arg}
                passed = {name: body.job_methods(value) for name, value in given.items()}
                entry = (callee, jobs | passed if callee.name in nested else passed)
                if entry not in pending:
                    pending.append(entry)
