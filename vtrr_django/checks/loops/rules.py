"""The mistakes that a loop can have, and their fixes."""

from __future__ import annotations

import ast
from collections.abc import Iterator

from vtrr_django.checks.loops.body import Body, Loop, arguments_of, called
from vtrr_django.checks.loops.objects import carried_objects
from vtrr_django.checks.loops.variables import carried_variables

Problem = tuple[int, str, str, str]
"""A line, a check id, a message and a hint."""

_STATE = (
    'Keep the data in the job\'s state, as in totals = self.state("totals", {"sum": 0}), or '
    "await self.astate() in async code, and change it in place."
)
_CHUNK = "To process items in groups, use iterate(name, items, chunk=500)."
_PLAIN = f"Use a for loop directly over iterate(). {_STATE}"
_POOL = "Loop over iterate(name, items, chunk=500), and wait for each chunk's results in the loop."
_EARLY = "so items count as finished before their work is done"
_PARTIAL = "which only gets the remaining items when the job resumes"
_WAITS = {"result", "exception", "wait", "as_completed", "join", "shutdown"}
_WRAPPED = (
    "Use a for loop directly over iterate(), and wrap its items instead, as in "
    f"iterate(name, enumerate(items)). {_CHUNK}"
)


def find_problems(body: Body) -> Iterator[Problem]:
    """Yield the problems of one function. Each variable is reported once."""
    variables: dict[str, int] = {}
    for node in body.parents:
        match node:
            case ast.Call(function) if any(map(body.is_iterate, arguments_of(node))):
                message = (
                    f"iterate() is passed to {ast.unparse(function)}(), {_PARTIAL}. If it reads "
                    "ahead, items count as finished before their work is done."
                )
                yield node.lineno, "vtrr.W031", message, _WRAPPED
            case ast.comprehension(iter=items) if body.is_iterate(items):
                message = f"iterate() is used in a comprehension, {_PARTIAL}."
                yield items.lineno, "vtrr.W031", message, _PLAIN
            case ast.For() | ast.AsyncFor() if body.is_iterate(node.iter):
                submissions = set(_submissions(body, node))
                for line in submissions:
                    yield line, "vtrr.W031", f"The loop doesn't wait for the pool, {_EARLY}.", _POOL
                names = [(name.id, name.lineno) for name in carried_variables(body, node)]
                for name, line in (*names, *carried_objects(body, node)):
                    if line not in submissions:  # Futures can't be saved in the state.
                        variables.setdefault(name, line)
                if node.orelse:
                    message = "This loop's else block also runs if the job resumes after a break."
                    hint = f"Replace else with a test of the loop's result. {_STATE}"
                    yield node.lineno, "vtrr.W032", message, hint
    for variable, line in variables.items():
        message = (
            f"The local variable {variable!r} holds data from earlier items of iterate(), which "
            "is lost when the job resumes."
        )
        yield line, "vtrr.W030", message, f"{_STATE} {_CHUNK}"


def _submissions(body: Body, loop: Loop) -> Iterator[int]:
    """Yield the lines that submit work to a pool, if the item can't be waiting for it."""
    inside = [node for node in ast.walk(loop) if node in body.parents]
    if any(called(node) in _WAITS for node in inside):
        return
    for node in inside:
        match node:
            case ast.Call(ast.Attribute(owner, "submit" | "apply_async")):
                pool = body.resolve(owner)
                is_pool = called(pool).endswith(("PoolExecutor", "Pool")) and pool not in inside
                match body.parents[node]:
                    case ast.Expr() if is_pool:
                        yield node.lineno
                    case ast.Call(ast.Attribute(ast.Name(futures), "append" | "add")) if is_pool:
                        if sum(getattr(one, "id", "") == futures for one in inside) == 1:
                            yield node.lineno
