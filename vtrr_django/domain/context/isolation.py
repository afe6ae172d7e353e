"""Keep the changes that one job makes to its context from the next job."""

from __future__ import annotations

import decimal
from contextvars import Context, copy_context


def own_context() -> Context:
    """Return a copy of the current context, for one job."""
    context = copy_context()
    context.run(_copy_decimal_context)
    return context


def _copy_decimal_context() -> None:
    decimal.setcontext(decimal.getcontext().copy())  # Programs change that object in place.
