"""Worker ids, which identify the holder of a lease."""

from __future__ import annotations

import functools
import os
import secrets
import socket

from vtrr_django.domain.values import MAX_WORKER_ID_LENGTH


def new_worker_id() -> str:
    """Return a unique id in the form ``host:pid:random``."""
    suffix = f":{os.getpid()}:{secrets.token_hex(4)}"
    host = "".join(char if char.isprintable() else "?" for char in socket.gethostname())
    return host[: MAX_WORKER_ID_LENGTH - len(suffix)] + suffix


def process_worker_id() -> str:
    """Return this process's id for direct calls to ``lease()``. A forked process gets a new one."""
    return _id_for_process(os.getpid())


@functools.lru_cache(maxsize=1)
def _id_for_process(pid: int) -> str:
    return new_worker_id()
