"""Inspect bytecode to tell an iterator how its ``for`` statement was left."""

from __future__ import annotations

import dis
import inspect
from enum import Enum, auto
from functools import lru_cache
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple

_POPS: Final = ("POP_TOP", "POP_ITER")
_JUMPS: Final = ("JUMP_FORWARD", "JUMP_BACKWARD")
_ENDS: Final = ("RETURN_VALUE", "RETURN_CONST", "RAISE_VARARGS", "RERAISE")
_IGNORED: Final = (*_POPS, *_JUMPS, "END_FOR", "END_ASYNC_FOR", "EXTENDED_ARG", "NOP", "SWAP")


class Exit(Enum):
    """How a ``for`` statement was left before its last item.

    ``BREAK`` is a ``break``, or a ``return`` that equals the code after the loop. ``RETURN`` is any
    other ``return``, or a ``break`` that skips an ``else`` block that always returns or raises.
    ``UNKNOWN`` is an exception, or an iterator that other code, such as ``zip()``, has dropped.
    """

    BREAK = auto()
    RETURN = auto()
    UNKNOWN = auto()


class CodePosition(NamedTuple):
    """An instruction in a running function. It omits the frame, which would keep locals alive."""

    frame_id: int
    code: CodeType
    offset: int

    @property
    def operation(self) -> str:
        return dis.opname[self.code.co_code[self.offset]]

    @property
    def is_in_generator(self) -> bool:
        return bool(self.code.co_flags & (inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR))

    def has_raised(self, error: BaseException) -> bool:
        entry = error.__traceback__
        while entry is not None:
            if self == (id(entry.tb_frame), entry.tb_frame.f_code, entry.tb_lasti):
                return True
            entry = entry.tb_next
        return False


def caller_of(frame: FrameType) -> CodePosition:
    """Return the caller's instruction that started this frame."""
    caller = frame.f_back or frame
    return CodePosition(id(caller), caller.f_code, caller.f_lasti)


def exit_of(fetched_at: CodePosition, dropped_at: CodePosition) -> Exit:
    """Return how a loop was left, given where it got its last item and dropped its iterator."""
    is_own = fetched_at[:2] == dropped_at[:2] and fetched_at.operation in ("FOR_ITER", "GET_ANEXT")
    if is_own and dropped_at.operation in _POPS:
        return _exit_at(fetched_at.code, fetched_at.offset, dropped_at.offset)
    return Exit.UNKNOWN


@lru_cache(256)
def _exit_at(code: CodeType, head: int, pop: int) -> Exit:
    bytecode: Any = dis.Bytecode(code)
    instructions: list[dis.Instruction] = list(bytecode)
    indexes = {one.offset: index for index, one in enumerate(instructions)}
    end = instructions[indexes[head]].argval
    if end is None:  # An async loop ends in the handler of StopAsyncIteration.
        end = next(one.target for one in bytecode.exception_entries if one.start <= head < one.end)
    previous = instructions[indexes[pop] - 1]
    if previous.opname.startswith("CALL") or (previous.opname, previous.offset) == ("END_FOR", end):
        return Exit.UNKNOWN  # It drops a call's result, or a wrapper such as zip() that has ended.

    def follow(offset: int) -> dict[int, dis.Instruction]:
        """Return the instructions that can run next, without entering the loop again."""
        found, pending = {}, [indexes[offset]]
        while pending:
            one = instructions[index := pending.pop()]
            if index not in found and one.offset != head:
                found[index] = one
                if one.opcode in dis.hasjrel and one.opname != "END_ASYNC_FOR":  # It never jumps.
                    pending.append(indexes[one.argval])
                if not one.opname.startswith((*_JUMPS, *_ENDS)):
                    pending.append(index + 1)
        return found

    early, normal = follow(pop), follow(end)
    # The compiler copies the end of a function, instead of jumping to it.
    joins = not early.keys().isdisjoint(normal) or _effects(early) == _effects(normal)
    return Exit.BREAK if joins else Exit.RETURN


def _effects(instructions: dict[int, dis.Instruction]) -> list[tuple[str, str]]:
    effects = []
    for one in instructions.values():
        if one.opname.startswith("LOAD_FAST"):  # Its variants depend on the code before it.
            effects += [("LOAD_FAST", name) for name in one.argrepr.split(", ")]
        elif not one.opname.startswith(_IGNORED):
            effects.append((one.opname, "" if one.opcode in dis.hasjrel else repr(one.argval)))
    return effects
