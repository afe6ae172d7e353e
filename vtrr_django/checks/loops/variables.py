"""Find the local variables that carry data from an item to later items, or out of the loop."""

from __future__ import annotations

import ast
from collections.abc import Iterator

from vtrr_django.checks.loops.body import Body, Loop, called, names_in
from vtrr_django.checks.loops.flow import Flow

_CONTAINERS = {"list", "set", "dict", "defaultdict", "Counter", "deque", "OrderedDict", "bytearray"}
_NUMBERS = {"float", "Decimal", "timedelta"}
_ORDER = ast.Lt | ast.LtE | ast.Gt | ast.GtE
_GROWS = {"append", "appendleft", "extend", "insert", "add"}
_EDITS = {"update", "pop", "remove", "discard"}


def carried_variables(body: Body, loop: Loop) -> Iterator[ast.Name]:
    """Yield each change of a variable that a later run would need, but not repeat."""
    flow, inside = Flow(body), set(ast.walk(loop))
    shared = {
        name
        for node in ast.walk(body.definition)
        if isinstance(node, ast.Global | ast.Nonlocal)
        for name in node.names
    }
    # These blocks also run when the job yields.
    blocks = [one for node in body.ancestors(loop) for one in getattr(node, "finalbody", ())]
    cleanup = {node for one in blocks if one.lineno > loop.lineno for node in ast.walk(one)}
    for name in body.names:
        if name in inside and name.id not in shared:
            reads = set(flow.later_reads(name, loop))
            if not reads & cleanup and _Use(body, loop, name).is_carried(reads):
                yield name


def _stored(node: ast.AST) -> set[str]:
    names = [child for child in ast.walk(node) if isinstance(child, ast.Name)]
    return {name.id for name in names if isinstance(name.ctx, ast.Store)}


def _is_fixed(value: ast.AST | None) -> bool:
    """Return whether a value is a literal, and so not restored from state() or a database."""
    match value:
        case ast.List(parts) | ast.Set(parts) | ast.Tuple(parts) | ast.Dict(values=parts):
            return all(map(_is_fixed, parts))
        case ast.UnaryOp(operand=part) | ast.DictComp(value=part):
            return _is_fixed(part)
        case ast.Call(args=parts) if called(value) in _CONTAINERS | _NUMBERS:
            parts = parts[1:] if called(value) == "defaultdict" else parts
            return all(map(_is_fixed, parts + [keyword.value for keyword in value.keywords]))
    return isinstance(value, ast.Constant)


class _Use:
    def __init__(self, body: Body, loop: Loop, name: ast.Name) -> None:
        self.body, self.loop, self.name = body, loop, name
        self.uses = [use for use in body.names if use.id == name.id]
        ancestors = list(body.ancestors(name))
        self.enclosing = ancestors[: ancestors.index(loop)]

    def is_carried(self, reads: set[ast.Name]) -> bool:
        """Return whether this is a change that one of the later reads depends on."""
        end = self.loop.end_lineno or 0
        after = [read.lineno for read in reads if read.lineno > end]
        initial = list(self._initial_values())
        if not reads or not all(map(_is_fixed, initial)):
            return False
        if not isinstance(self.name.ctx, ast.Store):
            is_container = not all(isinstance(value, ast.Constant) for value in initial)
            return is_container and self._mutates(is_read_after=bool(after))
        if not initial:  # A first item can't read it, so each item must assign its own.
            stores = [use.lineno for use in self.uses if isinstance(use.ctx, ast.Store)]
            return bool(after) and not any(end < line < min(after) for line in stores)
        if (value := self.body.assigned(self.name)) is None:
            return True
        is_reset = ast.dump(value) in [ast.dump(one) for one in initial if one]
        return not is_reset and not self._is_lazy(value)

    def _initial_values(self) -> Iterator[ast.AST | None]:
        """Yield what is put in the variable before the loop, or None for an unknown value."""
        if self.name.id in [node.arg for node in self.body.parents if isinstance(node, ast.arg)]:
            yield None
        for use in self.uses:
            if use.lineno < self.loop.lineno:
                parent = self.body.parents[use]
                if isinstance(use.ctx, ast.Store):
                    yield self.body.assigned(use)
                elif getattr(parent, "attr", "") in ("add", "update", "extend"):
                    yield None

    def _is_lazy(self, value: ast.expr) -> bool:
        """Return whether an assignment creates something when it is missing or outdated."""
        uses_item = bool(names_in(value) & _stored(self.loop) - {self.name.id})
        if self.name.id in names_in(value):
            return isinstance(value, ast.BoolOp | ast.IfExp) and not uses_item
        creates = isinstance(value, ast.Call | ast.Await)
        for guard in self.enclosing:
            if isinstance(guard, ast.If) and _stored(guard) & names_in(guard.test):
                if not uses_item:
                    return creates or not isinstance(guard.test, ast.Name)
                is_maximum = any(isinstance(node, _ORDER) for node in ast.walk(guard.test))
                values = [one.value for one in guard.body if isinstance(one, ast.Assign)]
                is_cache_key = len(values) == len(guard.body) and any(map(called, values))
                return not is_maximum and (creates or is_cache_key)
        return creates and not uses_item

    def _mutates(self, *, is_read_after: bool) -> bool:
        """Return whether this changes a container that is not a cache or scratch space."""
        part: ast.AST = self.name
        for node in self.enclosing:
            match node:
                case ast.Subscript(owner, ctx=ast.Load()) | ast.Call(owner) if owner is part:
                    part = node
                case ast.Attribute(attr="setdefault"):
                    part = node
                case ast.Subscript(owner) if owner is part:
                    value = self.body.assigned(node)
                    if isinstance(self.body.parents[node], ast.AugAssign):
                        return True
                    if value and self.name.id in names_in(value) and isinstance(value, ast.BinOp):
                        return True
                    return is_read_after and not self._is_cache()
                case ast.Attribute(attr=method) if part is self.name:
                    return method in _GROWS or (method in _EDITS and is_read_after)
                case ast.Attribute(attr=method):  # An element may not be a container.
                    return method in _GROWS and is_read_after
                case _:
                    break
        return False

    def _is_cache(self) -> bool:
        """Return whether this assignment is conditional, and the loop also looks up values."""
        for node in ast.walk(self.loop):
            match node:
                case ast.Subscript(owner, ctx=ast.Load()) | ast.Attribute(owner, "get"):
                    if owner in self.uses:
                        return any(isinstance(one, ast.If | ast.Try) for one in self.enclosing)
        return False
