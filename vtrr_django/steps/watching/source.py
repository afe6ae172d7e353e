"""Find the task's running functions, and the statement at which each of them stands."""

from __future__ import annotations

import ast
import inspect
import os
import re
import sys
import time
from collections.abc import Iterable, Sequence
from functools import cached_property, lru_cache
from types import CodeType, FrameType
from typing import Final, NamedTuple

from vtrr_django.steps.watching.reads import Block, needed_after

_IMPORTED_AT: Final = time.time()
_ADDS: Final = "add|append|draw|extend|insert|merge|paste|put|set|update"


@lru_cache(256)
def definition_of(path: str, code: CodeType) -> ast.AST | None:
    """Return a function's syntax tree, or None if its source is missing or has changed."""
    try:
        module = ast.parse("".join(inspect.findsource(code)[0]))
    except (OSError, SyntaxError):
        return None
    is_newer = os.path.exists(path) and os.path.getmtime(path) > _IMPORTED_AT
    if is_newer and not _contains(compile(module, path, "exec", dont_inherit=True), code):
        return None
    for node in ast.walk(module):
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            line = min(one.lineno for one in (node, *node.decorator_list))
            if (node.name, line) == (code.co_name, code.co_firstlineno):
                return node
    return None


def _contains(outer: CodeType, code: CodeType) -> bool:
    inner = (one for one in outer.co_consts if isinstance(one, CodeType))
    return outer == code or any(_contains(one, code) for one in inner)


def lines_of(node: ast.AST) -> range:
    """Return the numbers of a node's lines."""
    return range(getattr(node, "lineno", 0), getattr(node, "end_lineno", 0) + 1)


def _path_to(node: ast.AST, line: int) -> list[ast.AST]:
    """Return a node and the nested statements that contain a line, outermost first."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.match_case) and len(path := _path_to(child, line)) > 1:
            return [node, *path]
        is_statement = isinstance(child, (ast.stmt, ast.ExceptHandler))
        if is_statement and line in lines_of(child) and lines_of(child)[0] > lines_of(node)[0]:
            return [node, *_path_to(child, line)]
    return [node]


def _cleanup_in(nodes: Iterable[ast.AST]) -> int:
    """Return the line of a ``try`` statement with a block that a yield would run, or 0."""
    for node in nodes:
        if isinstance(node, (ast.Try, ast.TryStar)):
            caught = [
                ast.unparse(one.type) if one.type else "BaseException" for one in node.handlers
            ]
            if "BaseException" in " ".join(caught) or not all(map(_only_closes, node.finalbody)):
                return node.lineno
    return 0


def _only_closes(node: ast.AST) -> bool:
    """Return whether a statement does the same as the end of ``with closing(...)``."""
    match node:
        case ast.Expr(ast.Await(call) | call) if isinstance(call, ast.Call):
            return ast.unparse(call).endswith((".close()", ".aclose()"))
    return False


class Statement:
    """A statement that calls a step or a helper. Without its source, ``path`` is empty.

    ``body`` is the source of a loop's items.
    """

    body = ""

    def __init__(self, path: Sequence[ast.AST]) -> None:
        self.path, self.cleanup = path, _cleanup_in(path)

    @cached_property
    def needed(self) -> set[str] | None:
        """The variables that the function may read later, or None if that is unknown."""
        return needed_after(self.path, self._rest()) if self.path else None

    def _rest(self) -> Block:
        """Return the statement, unless it only consists of the call."""
        calls = [one for one in ast.walk(self.path[-1]) if isinstance(one, ast.Call)]
        match self.path[-1]:
            case ast.Expr(value) | ast.Return(value) | ast.Assign([ast.Name()], value):
                if calls == [value.value if isinstance(value, ast.Await) else value]:
                    return []
        return self.path[-1:]

    def advances(self, name: str) -> bool:
        """Return whether each item of a loop takes the next value of a variable, such as a file."""
        pattern = rf"\ba?next\({name}[,)]|\b{name}\.(read|readline|fetchone|fetchmany)\("
        return bool(re.search(pattern, self.body)) and f"{name}.seek(" not in self.body

    def may_change(self, name: str) -> bool:
        """Return whether a loop has a statement that assigns a variable, or adds to it."""
        assigns = r"(\.\w+|\[.*\]|\(.*\))*[\w,) ]* \S*= "
        adds = rf"(\.\w+|\[.*\])*\.({_ADDS})\w*\("
        return bool(re.search(rf"(?m)^ *(\(?\w+, )*\(?{name}\b({assigns}|{adds})", self.body))

    def may_edit(self, name: str) -> bool:
        """Like :meth:`may_change` for a document, which can also be changed through its parts."""
        is_saved = re.search(rf"\b{name}\.(save|write)\(", self._function)
        other_ways = rf"^ *{name}\.write|(SubElement|to_excel)\({name}\b"
        other_ways += r"|^ *\w+[.\[]\S+ \S*= " if is_saved else ""
        return self.may_change(name) or bool(re.search(other_ways, self.body, re.MULTILINE))

    def builds(self, name: str) -> bool:
        """Return whether the function writes to a variable's object, as it does to a workbook."""
        pattern = rf"\b{name}[.\[]\S*( \S*= |\b({_ADDS}|save|write)\w*\()"
        return bool(re.search(pattern, self._function))

    @cached_property
    def _function(self) -> str:
        return ast.unparse(self.path[0]) if self.path else ""

    @cached_property
    def folders(self) -> set[str]:
        """The names of the temporary folders that later statements of their ``with`` may read."""
        return {
            ast.unparse(item.optional_vars)
            for node in self.path
            if isinstance(node, ast.With) and node.body[-1] is not self.path[-1]
            for item in node.items
            if item.optional_vars and "TemporaryDirectory(" in ast.unparse(item.context_expr)
        }


@lru_cache(1024)
def statement_at(path: str, code: CodeType, line: int) -> Statement:
    """Describe the statement at a line. Equal code objects can be from different paths."""
    function = definition_of(path, code)
    return Statement(_path_to(function, line) if function else [])


class Caller(NamedTuple):
    """A running function of the task. Its frame keeps its variables alive."""

    frame: FrameType
    statement: Statement

    def names(self) -> Iterable[str]:
        """Return the function's own variables. Those of an outer function aren't lost with it."""
        return dict.fromkeys(self.frame.f_code.co_varnames + self.frame.f_code.co_cellvars)


def callers_of(frame: FrameType | None) -> list[Caller]:
    """Return a frame and its callers, up to the task or the step's function. Omit libraries."""
    callers: list[Caller] = []
    while frame is not None and (package := _package_of(frame)) != "vtrr_django":
        path = frame.f_code.co_filename
        is_installed = "-packages" in path and callers and package != _package_of(callers[0].frame)
        if not (is_installed or package in sys.stdlib_module_names):
            callers.append(Caller(frame, statement_at(path, frame.f_code, frame.f_lineno)))
        frame = frame.f_back
    return callers


def cleanup_of(callers: Sequence[Caller], task: CodeType | None) -> str:
    """Return the file and line of a ``try`` statement that a yield would leave early, or ""."""
    lines = [(one.frame.f_code, one.statement.cleanup) for one in callers]
    if task and not any(code is task for code, _ in lines):  # It is in another thread or coroutine.
        function = definition_of(task.co_filename, task)
        lines.append((task, _cleanup_in(ast.walk(function)) if function else 0))
    return next(
        (f"{os.path.basename(code.co_filename)}:{line}" for code, line in lines if line), ""
    )


def _package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]
