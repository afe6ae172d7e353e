"""Portable fork handlers."""

from __future__ import annotations

import os
from collections.abc import Callable


def at_fork(**calls: Callable[[], object]) -> None:
    """Call :func:`os.register_at_fork`, except on platforms that can't fork, such as Windows."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(**calls)
