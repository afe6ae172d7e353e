"""The syntax tree of one function, and what its names refer to."""

from __future__ import annotations

import ast
from collections.abc import Iterator

from vtrr_django.steps.source import METHODS

Definition = ast.FunctionDef | ast.AsyncFunctionDef
Loop = ast.For | ast.AsyncFor


def called(node: ast.AST | None) -> str:
    """Return the name of the function or method that a node calls, or ""."""
    match node:
        case ast.Call(ast.Name(name) | ast.Attribute(attr=name)):
            return name
    return ""


def arguments_of(call: ast.Call) -> list[ast.expr]:
    """Return the positional and keyword arguments of a call."""
    return [*call.args, *(keyword.value for keyword in call.keywords)]


def names_in(node: ast.AST) -> set[str]:
    """Return the names of the variables in a node."""
    return {child.id for child in ast.walk(node) if isinstance(child, ast.Name)}


class Body:
    """A function without nested functions, or the names that comprehensions, except and case bind.

    Attributes:
        jobs: The methods of a job that each parameter has.
        parents: The parent of each node.
        names: Each use of a variable.
    """

    def __init__(self, definition: Definition, jobs: dict[str, frozenset[str]]) -> None:
        self.definition, self.jobs = definition, jobs
        self.parents: dict[ast.AST, ast.AST] = {}
        self._add(definition, set())
        self.names = [node for node in self.parents if isinstance(node, ast.Name)]

    def _add(self, node: ast.AST, hidden: set[str]) -> None:
        hidden = hidden.union(*(names_in(one.target) for one in getattr(node, "generators", ())))
        if isinstance(node, ast.ExceptHandler | ast.match_case):
            binders = ast.walk(node.pattern) if isinstance(node, ast.match_case) else [node]
            hidden |= {getattr(one, "name", "") for one in binders}
        for child in ast.iter_child_nodes(node):
            if not (isinstance(child, ast.Name) and child.id in hidden):
                self.parents[child] = node
            if not isinstance(child, Definition | ast.Lambda | ast.ClassDef):
                self._add(child, hidden)

    def ancestors(self, node: ast.AST) -> Iterator[ast.AST]:
        """Yield the nodes that contain this one, innermost first."""
        while node in self.parents:
            yield (node := self.parents[node])

    def assigned(self, target: ast.AST) -> ast.expr | None:
        """Return the expression that is assigned to a target, if it is known."""
        match parent := self.parents[target]:
            case ast.Assign() | ast.AnnAssign() | ast.NamedExpr():
                return parent.value
            case ast.withitem(value):
                return value
            case ast.Tuple(targets):
                values = getattr(self.assigned(parent), "elts", ())
                return dict[ast.AST, ast.expr](zip(targets, values, strict=False)).get(target)
        return None

    def resolve(self, node: ast.AST | None) -> ast.AST | None:
        """Replace a variable with the expression that was last assigned to it."""
        if isinstance(node, ast.Name):
            for other in reversed(self.names):
                is_earlier = other.id == node.id and other.lineno < node.lineno
                if is_earlier and isinstance(other.ctx, ast.Store):
                    value = self.assigned(other)
                    if value not in (node, *self.ancestors(node)):
                        return self.resolve(value)
        return node

    def job_methods(self, node: ast.AST) -> frozenset[str]:
        """Return which of the job's ``iterate`` and ``aiterate`` an expression has."""
        match value := self.resolve(node):
            case ast.Name(name):
                return self.jobs.get(name, frozenset())
            case ast.Attribute(owner, "job") if self.job_methods(owner):
                return METHODS
            case ast.Attribute(attr="vtrr_job"):
                return METHODS
        return METHODS if called(value) == "current_job" else frozenset()

    def is_iterate(self, node: ast.AST) -> bool:
        """Return whether an expression is the result of the job's iterate() or aiterate()."""
        match self.resolve(node):
            case ast.Call(ast.Attribute(owner, method)):
                return method in self.job_methods(owner)
        return False
