"""Keep the changes that one job makes to its context from the next job."""

from __future__ import annotations

import decimal
from contextvars import Context, copy_context

from vtrr_django.domain.context import startup


def own_context() -> Context:
    """Return a copy of the current context for one job, with what the project set at startup."""
    context = copy_context()
    context.run(_prepare)
    return context


def _prepare() -> None:
    startup.inherit()
    decimal.setcontext(decimal.getcontext().copy())  # Programs change that object in place.
