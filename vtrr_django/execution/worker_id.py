"""Worker ids, which identify the holder of a lease."""

from __future__ import annotations

import functools
import hashlib
import os
import re
import secrets
import socket

from vtrr_django.domain.values import MAX_WORKER_ID_LENGTH

_GENERATED = re.compile(r"(.*):\d+:([0-9a-f]{8})")


def new_worker_id(place: str = "") -> str:
    """Return a unique id in the form ``host:pid:random``.

    The processes that replace each other at one ``place`` in a pool share the last part.
    """
    token = hashlib.sha256(place.encode()).hexdigest()[:8] if place else secrets.token_hex(4)
    suffix = f":{os.getpid()}:{token}"
    host = "".join(char if char.isprintable() else "?" for char in socket.gethostname())
    return host[: MAX_WORKER_ID_LENGTH - len(suffix)] + suffix


def place_of(worker_id: str) -> object:
    """Return a value that is equal for a process and those that have replaced it."""
    return found.groups() if (found := _GENERATED.fullmatch(worker_id)) else worker_id


def process_worker_id() -> str:
    """Return this process's id for direct calls to ``lease()``. A forked process gets a new one."""
    return _id_for_process(os.getpid())


@functools.lru_cache(maxsize=1)
def _id_for_process(pid: int) -> str:
    return new_worker_id()
