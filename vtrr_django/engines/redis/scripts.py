"""Assemble Lua scripts from ``lua/`` and the shared files in ``lua/lib/``.

A file's header declares its dependencies. ``NEEDS`` lists files that are included before it.
``USES`` lists modules, which are initialized on first use because defining functions is much of a
short script's cost. ``KEYS`` lists the keys it refers to as ``key.<name>``.
"""

from __future__ import annotations

import functools
import hashlib
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from importlib import resources

from vtrr_django.engines.redis.keys import KEYS

_HEADER = re.compile(r"^-- (NEEDS|USES|KEYS) +(.*(?:\n--  +[a-z_]+(?: [a-z_]+)*$)*)", re.MULTILINE)
_KEY = re.compile(r"\bkey\.(\w+)")
_COMMENT = re.compile(r"^ *--.*\n", re.MULTILINE)

# WAIT covers a connection's last write and everything before it. A script that only finds a
# duplicate must write too, because that job may not have reached the replicas yet. After HDEL,
# Redis allows the write even if it is out of memory.
_REPLICATED = """\
local reply = (function()
{}
end)()
redis.call('HDEL', key.state, 'replicated')
redis.call('HSET', key.state, 'replicated', '1')
return reply
"""


@dataclass(frozen=True, slots=True)
class Script:
    """An assembled script, the names of its ``KEYS`` in order, and its SHA-1 for EVALSHA."""

    source: str
    keys: tuple[str, ...]
    digest: str


@functools.cache
def read_source(name: str) -> str:
    """Return the source of ``<name>.lua`` from ``lua/`` or ``lua/lib/``."""
    folder = resources.files("vtrr_django.engines.redis") / "lua"
    path = folder / f"{name}.lua"
    if not path.is_file():
        path = folder / "lib" / f"{name}.lua"
    return path.read_text(encoding="utf-8")


def read_header(source: str) -> dict[str, list[str]]:
    """Parse a Lua file's dependency comments: ``-- NEEDS a b`` gives ``{"NEEDS": ["a", "b"]}``."""
    return {word: values.replace("--", "").split() for word, values in _HEADER.findall(source)}


def _needed(name: str, seen: list[str]) -> list[str]:
    for needed in read_header(read_source(name)).get("NEEDS", []):
        _needed(needed, seen)
    if name not in seen:
        seen.append(name)
    return seen


def _used(names: Iterable[str], seen: list[str]) -> list[str]:
    """Return the modules that these files list in ``USES``, directly or indirectly."""
    for name in names:
        for module in read_header(read_source(name)).get("USES", []):
            if module not in seen:
                seen.append(module)
                _used(_needed(module, []), seen)
    return seen


def _module(name: str, outside: Sequence[str]) -> str:
    inside = [part for part in _needed(name, []) if part not in outside]
    body = "\n".join(map(read_source, inside))
    return (
        f"do\nlocal made\n{name} = function()\nif not made then made = (function()\n{body}\n"
        f"end)() end\nreturn made\nend\nend\n"
    )


@functools.cache
def load(name: str, *, replicated: bool = False, guarded: bool = False) -> Script:
    """Assemble a script.

    With ``replicated``, it always ends with a write for WAIT to confirm. With ``guarded``, it
    begins with ``guard.lua``. All but "claim" first check the queue's owner.
    """
    *parts, body = _needed(name, [] if name == "claim" else ["owner"])
    steps = ["guard", body] if guarded else [body]
    modules = _used([*parts, *steps], [])
    lua = f"local KEYS, ARGV = KEYS, ARGV\nlocal {', '.join(modules) or '_'}\n"
    lua += "\n".join(map(read_source, parts))
    lua += "\n" + "".join(_module(module, parts) for module in modules)
    lua += "\n".join(map(read_source, steps))
    if replicated:
        lua = _REPLICATED.format(lua)
    lua = _COMMENT.sub("", lua)
    used = set(_KEY.findall(lua))
    keys = tuple(key for key in KEYS if key in used)
    source = _KEY.sub(lambda found: f"KEYS[{keys.index(found[1]) + 1}]", lua)
    digest = hashlib.sha1(source.encode(), usedforsecurity=False).hexdigest()
    return Script(source, keys, digest)
