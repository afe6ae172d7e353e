"""A function's control flow graph, which shows where the value of a variable is read."""

from __future__ import annotations

import ast
from collections.abc import Iterator, Sequence

from vtrr_django.checks.loops.body import Body, Loop

Nodes = list[ast.AST]


class Flow:
    """The order of a function's variables and loops. Exceptions occur at the start of a try."""

    def __init__(self, body: Body) -> None:
        self._body = body
        self._next: dict[ast.AST, Nodes] = {}
        self._block(body.definition.body, [], {})

    def later_reads(self, change: ast.Name, loop: Loop) -> Iterator[ast.Name]:
        """Yield the reads that can see a change after its item has ended."""
        inside = set(ast.walk(loop)) - {loop}
        pending = [(node, False) for node in self._next.get(change, ())]
        seen = set()
        while pending:
            node, has_ended = entry = pending.pop()
            if entry in seen:
                continue
            seen.add(entry)
            has_ended = has_ended or node not in inside
            if isinstance(node, ast.Name) and node.id == change.id:
                if self._resets(node):
                    continue
                if has_ended:
                    yield node
            pending += [(following, has_ended) for following in self._next[node]]

    def _resets(self, name: ast.Name) -> bool:
        match self._body.parents[name]:
            case ast.Attribute(attr="clear"):
                return True
            case ast.Subscript(slice=ast.Slice(None, None), ctx=ast.Store() | ast.Del()):
                return True
            case ast.AugAssign():
                return False
        return not isinstance(name.ctx, ast.Load)

    def _block(self, nodes: Sequence[ast.AST], then: Nodes, jumps: dict[type, Nodes]) -> Nodes:
        """Link nodes to those that run after them, and return those that can run first."""
        for node in reversed(nodes):
            if node in self._body.parents:
                then = list(dict.fromkeys(self._link(node, then, jumps)))
        return then

    def _link(self, node: ast.AST, then: Nodes, jumps: dict[type, Nodes]) -> Nodes:
        first = list(ast.iter_child_nodes(node))
        match node:
            case ast.Name():
                self._next[node] = then
                return [node]
            case ast.For() | ast.AsyncFor() | ast.While():
                return self._loop(node, then, jumps)
            case ast.If(test, body, orelse):
                first = [test]
                then = self._block(body, then, jumps) + self._block(orelse, then, jumps)
            case ast.Match(subject, cases):
                first = [subject]
                then = [one for case in cases for one in self._link(case, then, jumps)]
            case ast.Try() | ast.TryStar():
                then = self._block(node.finalbody, then, jumps)
                jumps = {} if node.finalbody else jumps  # The block may reset a variable.
                caught = [one for case in node.handlers for one in self._link(case, then, jumps)]
                return self._block(node.body + node.orelse, then, jumps) + caught
            case ast.Break() | ast.Continue() | ast.Return() | ast.Raise():
                then = jumps.get(type(node), [])
            case ast.Assign() | ast.AnnAssign() | ast.NamedExpr():
                first.reverse()  # The value is evaluated before the target.
            case ast.ListComp() | ast.SetComp() | ast.DictComp() | ast.GeneratorExp():
                first.reverse()
        return self._block(first, then, jumps)

    def _loop(self, node: Loop | ast.While, then: Nodes, jumps: dict[type, Nodes]) -> Nodes:
        head = node.test if isinstance(node, ast.While) else node.target
        item = self._block([head, *node.body], [node], {ast.Break: then, ast.Continue: [node]})
        end = [] if isinstance(head, ast.Constant) else self._block(node.orelse, then, jumps)
        self._next[node] = item + end
        # Assume that a loop runs at least once.
        return item if isinstance(node, ast.While) else self._block([node.iter], item, jumps)
