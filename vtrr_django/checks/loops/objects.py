"""Find the objects that a loop changes in memory, and that are only saved after it."""

from __future__ import annotations

import ast
from collections.abc import Iterator, Sequence

from vtrr_django.checks.loops.body import Body, Loop, arguments_of, called, names_in

_WRITES = {"write", "writelines", "writerow", "writerows"}


def carried_objects(body: Body, loop: Loop) -> Iterator[tuple[str, int]]:
    """Yield the name of each such object, and the line that changes it."""
    inside = [node for node in ast.walk(loop) if node in body.parents]
    end = loop.end_lineno or 0
    after = [node for node in body.parents if isinstance(node, ast.Call) and node.lineno > end]
    for node in inside:
        match node:
            case ast.Call(ast.Attribute(ast.Name() as target, method)) if method in _WRITES:
                others = [one for one in inside if called(one) not in _WRITES]
                if (buffer := _buffer(body, target, loop)) and not _is_used(others, buffer):
                    yield buffer, node.lineno
            case ast.Attribute(ast.Name(name), ctx=ast.Store()) if not _saves(inside, name):
                is_sum = isinstance(body.parents[node], ast.AugAssign)
                owner = name if is_sum and not _is_used(inside, name) else ""
                owner = _items_variable(body, loop) if name in names_in(loop.target) else owner
                if _saves(after, owner):
                    yield owner, node.lineno
            case ast.Subscript(ast.Name(name), ctx=ast.Store()) if name in names_in(loop.target):
                items = _items_variable(body, loop)
                if not _is_passed(inside, name) and _is_passed(after, items):
                    yield items, node.lineno
            case ast.Assign([ast.Name(name) as target]) if _is_state(body, target, loop):
                yield name, node.lineno


def _items_variable(body: Body, loop: Loop) -> str:
    """Return the variable that has a loop's items, or "" if there is none or it is a state."""
    match body.resolve(loop.iter):
        case ast.Call(args=[_, ast.Name(name) as items]):
            value = body.resolve(items)
            is_state = called(getattr(value, "value", value)) in ("state", "astate")
            return "" if is_state else name
    return ""


def _is_passed(nodes: Sequence[ast.AST], name: str) -> bool:
    """Return whether a whole variable is an argument of a function other than ``len()``."""
    calls = [node for node in nodes if isinstance(node, ast.Call) and called(node) != "len"]
    return any(getattr(one, "id", None) == name for call in calls for one in arguments_of(call))


def _is_state(body: Body, target: ast.Name, loop: Loop) -> bool:
    """Return whether an assignment replaces a state, instead of changing it in place."""
    value = body.resolve(target)
    match value.value if isinstance(value, ast.Await) else value:
        case ast.Call(ast.Attribute(owner, "state" | "astate"), lineno=line):
            is_new = isinstance(body.assigned(target), ast.BinOp | ast.Dict | ast.List | ast.Set)
            return is_new and line < loop.lineno and bool(body.job_methods(owner))
    return False


def _buffer(body: Body, target: ast.expr, loop: Loop) -> str:
    """Return the name of the file in memory that a file or a CSV writer writes to, or ""."""
    match value := body.resolve(target):
        case ast.Call(args=[file, *_]) if called(value) in ("writer", "DictWriter"):
            return _buffer(body, file, loop)
        case ast.Call(args=[], lineno=line) if called(value) in ("StringIO", "BytesIO"):
            return getattr(target, "id", "") if line < loop.lineno else ""
    return ""


def _is_used(nodes: Sequence[ast.AST], name: str) -> bool:
    """Return whether a variable is assigned or passed to a function, which may save it."""
    users = (node for node in nodes if isinstance(node, ast.Call | ast.Assign))
    return any(name in names_in(node) for node in users)


def _saves(nodes: Sequence[ast.AST], name: str) -> bool:
    """Return whether some code calls ``save()`` or ``bulk_update()`` with a variable."""
    return any(
        getattr(part, "attr", "") in ("save", "asave", "bulk_update", "abulk_update")
        for node in nodes
        if isinstance(node, ast.Call) and name in names_in(node)
        for part in ast.walk(node)
    )
