"""Read the source of the ``for`` statement that gets a loop's items."""

from __future__ import annotations

import ast
import gc
import inspect
from collections.abc import Iterator, Sequence
from functools import lru_cache
from traceback import walk_tb
from types import CodeType, FrameType, TracebackType
from typing import Any, Final, NamedTuple

from vtrr_django.steps.watching.reads import FOR, FUNCTIONS, Block
from vtrr_django.steps.watching.source import Caller, Statement, callers_of, lines_of, statement_at

NOT_DIRECT: Final = (
    "Give iterate() directly to one for statement, outside any generator or comprehension. Count a "
    "queryset's rows in a state(), and pass chunk=500 for groups. Other items can be wrapped, as "
    "in: for number, item in self.iterate(name, enumerate(items))."
)
_HAS_ELSE: Final = (
    "The loop's else block would also run if the job resumed after a break. Keep what the loop has "
    "found in a state(), and test that after the loop."
)


class Exit(NamedTuple):
    """How a ``for`` statement was left. ``place`` is its frame's ``id()`` and line."""

    is_break: bool
    may_be_return: bool
    place: tuple[int, int]

    def has_raised(self, error: BaseException) -> bool:
        return any((id(frame), line) == self.place for frame, line in walk_tb(error.__traceback__))


class ForStatement(Statement):
    """A loop's ``for`` statement. ``problem`` is why it is refused."""

    def __init__(self, path: Sequence[Any], problem: str = "") -> None:
        super().__init__(path)
        self.problem, self._items = problem, path[-1].body if path else []
        target = [f"{ast.unparse(path[-1].target)} = item"] if path else []
        self.body = "\n".join([*target, *map(ast.unparse, self._items)])
        self._exits: dict[type, dict[int, range]] = {ast.Break: {}, ast.Return: {}}
        for statement in self._items:
            for node, lines in _exits(statement, [path[-1]], is_own=True):
                self._exits[type(node)] |= lines

    def _rest(self) -> Block:
        return [getattr(self.path[-1], "target", None), *self._items]

    def exit_of(self, frame: FrameType) -> Exit:
        """Return how a frame that is dropping the loop's iterator has left the loop."""
        line = frame.f_lineno
        may_be_return = not self.path or line in self._exits[ast.Return]
        is_break = line in self._exits[ast.Break] and not may_be_return
        if is_break and (causes := self._exits[ast.Break][line]):
            # An exception can end at this line too. So far, only its traceback would show that.
            tracebacks = [one for one in gc.get_referrers(frame) if type(one) is TracebackType]
            is_break = not any(one.tb_lineno in causes for one in tracebacks)
        return Exit(is_break, may_be_return, (id(frame), line))


def _exits(
    node: ast.AST, parents: list[ast.AST], *, is_own: bool
) -> Iterator[tuple[ast.AST, dict[int, range]]]:
    """Yield each ``return`` and ``break`` of a loop, and the lines at which its frame may then be.

    Each has the range of lines whose exceptions leave the frame there too.
    """
    if isinstance(node, ast.Return) or (is_own and isinstance(node, ast.Break)):
        is_alone = node.lineno != getattr(parents[-1], "lineno", 0)
        lines = dict.fromkeys(lines_of(node), range(0) if is_alone else lines_of(node))
        for parent in parents:
            if isinstance(parent, (ast.With, ast.AsyncWith)):
                header = range(parent.lineno, lines_of(parent.items[-1].context_expr).stop)
                lines |= dict.fromkeys(header, header)
            for last in getattr(parent, "finalbody", ()):
                lines |= dict.fromkeys(lines_of(last), lines_of(parent))
        yield node, lines
    elif not isinstance(node, FUNCTIONS):
        for child in ast.iter_child_nodes(node):
            is_inner = isinstance(node, (*FOR, ast.While)) and child not in node.orelse
            yield from _exits(child, [*parents, node], is_own=is_own and not is_inner)


@lru_cache(256)
def _for_statement_at(path: str, code: CodeType, line: int) -> ForStatement:
    """Describe the statement that has requested a loop's iterator."""
    nodes = statement_at(path, code, line).path
    is_expression = code.co_name.startswith("<") and code.co_name != "<module>"
    if is_expression or code.co_flags & (inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR):
        return ForStatement([], NOT_DIRECT)
    if not nodes:
        return ForStatement([])
    if not (isinstance(loop := nodes[-1], FOR) and _is_direct(loop.iter)):
        return ForStatement([], NOT_DIRECT)
    return ForStatement(nodes, _HAS_ELSE if loop.orelse else "")


class Consumer:
    """The statement that reads a loop's items in ``frame``, and the functions around it."""

    def __init__(self, frame: FrameType | None) -> None:
        self.statement, self.callers = ForStatement([], NOT_DIRECT), []
        if frame is not None:
            code = frame.f_code
            self.statement = _for_statement_at(code.co_filename, code, frame.f_lineno)
            self.callers = [Caller(frame, self.statement), *callers_of(frame)[1:]]


def _is_direct(items: ast.AST) -> bool:
    if isinstance(items, ast.IfExp):
        return _is_direct(items.body) and _is_direct(items.orelse)
    if isinstance(items, ast.Call):
        calls = [one for one in ast.walk(items) if isinstance(one, ast.Call)]
        return [items] == [one for one in calls if ast.unparse(one.func).endswith("iterate")]
    return isinstance(items, (ast.Name, ast.Attribute, ast.Subscript))
