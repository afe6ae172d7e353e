"""Prove from a task's source that it only reads those parts of an exception that were saved."""

from __future__ import annotations

import ast
import inspect
import logging
from collections.abc import Iterator
from functools import lru_cache
from traceback import walk_tb
from types import CodeType, FrameType
from typing import Any

from vtrr_django.domain.job.steps import StepMethods
from vtrr_django.steps.codec import dump_or_empty


def only_reads_saved(error: BaseException, copy: BaseException) -> bool:
    """Return whether the code that has caught ``error`` would do the same with ``copy``."""
    is_caught = False
    for frame, line in walk_tb(error.__traceback__):
        if frame.f_code in (StepMethods.step.__code__, StepMethods.astep.__code__):
            break
        tree = _parse(frame.f_code)
        parents = {child: node for node in ast.walk(tree) for child in ast.iter_child_nodes(node)}
        for handler in _handlers(tree, line):
            is_caught = True
            uses = (one for one in ast.walk(handler) if getattr(one, "id", 0) == handler.name)
            if not all(_is_saved(use, parents, frame, error, copy) for use in uses):
                return False
    return is_caught  # Otherwise, any code may have it, such as the caller of gather().


@lru_cache(256)
def _parse(code: CodeType) -> ast.Module:
    """Return a function's syntax tree with its file's line numbers, or an empty one."""
    try:
        lines, first = inspect.getsourcelines(code)
        header = "if True:\n" if lines[0][0].isspace() else "\n"
        return ast.increment_lineno(ast.parse(header + "".join(lines)), first - 2)
    except (OSError, SyntaxError):
        return ast.parse("")


def _handlers(tree: ast.Module, line: int) -> Iterator[ast.ExceptHandler]:
    """Yield the ``except`` clauses around a line, and an empty one for ``suppress()``."""
    for node in ast.walk(tree):
        match node:
            case ast.Try(body, handlers) if body[0].lineno <= line <= (body[-1].end_lineno or 0):
                yield from handlers
            case ast.With(items) if node.lineno <= line <= (node.end_lineno or 0):
                if any("suppress(" in ast.unparse(one) for one in items):
                    yield ast.ExceptHandler(None, None, [])


def _is_saved(
    node: ast.AST, parents: dict[ast.AST, ast.AST], frame: FrameType, value: Any, copy: Any
) -> bool:
    """Return whether an expression would have the same effect with the saved ``copy``."""
    if (text := dump_or_empty(copy)) and text == dump_or_empty(value):
        return True
    parent = parents[node]
    if isinstance(parent, ast.Attribute):
        try:
            copy, value = getattr(copy, parent.attr), getattr(value, parent.attr)
        except Exception:  # noqa: BLE001 - it needs an unsaved object, or is a property
            return False
        return _is_saved(parent, parents, frame, value, copy)
    user = parents[parent] if isinstance(parent, ast.keyword) else parent
    return _only_needs_text(user, frame) and str(copy) == str(value)


def _only_needs_text(node: ast.AST, frame: FrameType) -> bool:
    """Return whether a node only formats, logs or raises its operands."""
    match node:
        case ast.Call(ast.Name(name)):
            return name in ("str", "repr", "print", "isinstance", "type")
        case ast.Call(ast.Attribute(ast.Name("self"), "retry")):
            return True
        case ast.Call(ast.Attribute(ast.Name(name))):
            return (owner := frame.f_globals.get(name)) is logging or type(owner) is logging.Logger
    return isinstance(node, (ast.FormattedValue, ast.BinOp, ast.Raise))
