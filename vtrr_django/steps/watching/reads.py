"""Work out from a function's syntax tree which variables it reads before it assigns them."""

from __future__ import annotations

import ast
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

FOR: Final = (ast.For, ast.AsyncFor)
FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)

_COMPREHENSIONS: Final = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
_JUMPS: Final = (ast.Continue, ast.Return, ast.Raise)

Block = Sequence[ast.AST | None]


class _Reads:
    """Collects in ``found`` the names that a block reads before it assigns them.

    If ``is_strict``, an assignment must be on every path. Otherwise, one path is enough.
    """

    def __init__(self, block: Block, *, is_strict: bool) -> None:
        self.found: set[str] = set()
        self._assigned: set[str] = set()
        self._merge = set.intersection if is_strict else set.union
        self._jumps = (*_JUMPS, ast.Break) if is_strict else _JUMPS
        self._run(*block)

    def _run(self, *nodes: ast.AST | None) -> None:
        for node in filter(None, nodes):
            if isinstance(node, ast.Name) and not isinstance(node.ctx, ast.Store):
                self.found |= {node.id} - self._assigned
            elif not self._follow_branches(node):
                self._follow_in_order(node)

    def _follow_in_order(self, node: ast.AST) -> None:
        match node:
            case ast.Name(name) | ast.arg(name) | ast.alias(_, str(name)) | ast.alias(name):
                self._assigned.add(name.partition(".")[0])
            case ast.AugAssign(ast.Name(name), _, value):
                self._run(ast.Name(name, ast.Load()), value)
            case ast.Assign(targets, value):
                self._run(value, *targets)
            case ast.AnnAssign() | ast.NamedExpr():
                self._run(node.value, node.target)
            case ast.comprehension(target, items, conditions):
                self._run(items, target, *conditions)
            case _:
                self._assigned.add(getattr(node, "name", ""))  # As in "def" and "except ... as".
                self._run(*ast.iter_child_nodes(node))

    def _follow_branches(self, node: ast.AST) -> bool:
        if isinstance(node, (ast.If, ast.While)):
            self._run(node.test)
            self._either(node.body, node.orelse)
        elif isinstance(node, FOR):
            self._run(node.iter)
            self._either([node.target, *node.body], node.orelse)
        elif isinstance(node, (ast.Try, ast.TryStar)):
            self._either(node.body, [])  # A handler can follow any part of the body.
            self._either(node.body + node.orelse, *([one, one.body[-1]] for one in node.handlers))
            self._run(*node.finalbody)
        elif isinstance(node, ast.Match):
            self._run(node.subject)
            self._either([], *([one] for one in node.cases))
        elif isinstance(node, (*FUNCTIONS, *_COMPREHENSIONS)):  # These have their own variables.
            outer = self._assigned | {getattr(node, "name", "")}
            self._run(*getattr(node, "generators", ()), *ast.iter_child_nodes(node))
            self._assigned = outer
        else:
            return False
        return True

    def _either(self, *branches: Block) -> None:
        before, ends = self._assigned, []
        for branch in branches:
            self._assigned = before.copy()
            self._run(*branch)
            if not (branch and isinstance(branch[-1], self._jumps)):
                ends.append(self._assigned)
        self._assigned = self._merge(*ends) if ends else before


def needed_after(path: Sequence[ast.AST], own: Block) -> set[str]:
    """Return the variables whose current values a function may read from a statement onward.

    ``path`` leads from the function to that statement, and ``own`` is what remains of it.
    A variable that only loops assign has no value to carry, unless no path assigns it first.
    """
    earlier = list(_earlier(path[0], getattr(path[-1], "lineno", 0)))
    functions = [
        [one] for one in earlier if isinstance(one, FUNCTIONS)
    ]  # They can be called later.
    existing = {one.arg for one in earlier if isinstance(one, ast.arg)}
    existing |= {
        one.id
        for one in earlier
        if isinstance(getattr(one, "ctx", None), ast.Store) and isinstance(one, ast.Name)
    }
    needed: set[str] = set()
    for block in (own, *_later(path)):
        needed |= _Reads(block, is_strict=False).found
    for block in (own, *_later(path), *functions):
        needed |= _Reads(block, is_strict=True).found & existing
    return needed


def _earlier(node: ast.AST, line: int) -> Iterator[ast.AST]:
    """Yield the nodes above a line, apart from those in loops that end there."""
    for child in ast.iter_child_nodes(node):
        has_ended = isinstance(child, FOR) and (child.end_lineno or 0) < line
        if getattr(child, "lineno", 0) < line and not has_ended:
            yield child
            yield from _earlier(child, line)


def _later(path: Sequence[ast.AST]) -> Iterator[Block]:
    """Yield each block that can run after the last statement of a path."""
    for parent, child in pairwise(path):
        for _, block in ast.iter_fields(parent):
            if isinstance(block, list) and child in block:
                yield block[block.index(child) + 1 :]
        if isinstance(parent, FOR):
            yield from ([parent.target, *parent.body], parent.orelse)
        elif isinstance(parent, ast.While):
            yield [parent]
        elif isinstance(parent, (ast.Try, ast.TryStar)):
            yield from (parent.orelse, parent.finalbody)
            yield from ([one] for one in parent.handlers)
