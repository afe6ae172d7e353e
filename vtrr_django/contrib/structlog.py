"""Carry structlog's context variables, such as the ``request_id`` of django-structlog."""

from __future__ import annotations

import math
from collections.abc import Collection
from contextlib import AbstractContextManager
from typing import Any

from django.utils.functional import LazyObject
from structlog.contextvars import bound_contextvars, clear_contextvars, get_contextvars

from vtrr_django.domain.context.propagation import Propagator
from vtrr_django.domain.payloads.payload import dump_result
from vtrr_django.exceptions import ValidationError

MAX_BYTES = 4096


class StructlogPropagator(Propagator):
    """Binds in a job the variables that were bound when it was enqueued.

    So that logging doesn't fail an enqueue, it leaves out values that cannot be stored, and the
    largest ones if they total more than ``MAX_BYTES``.

    Args:
        keys: The variables to carry. Defaults to all.
    """

    name = "structlog"

    def __init__(self, keys: Collection[str] | None = None) -> None:
        self._keys = [keys] if isinstance(keys, str) else keys

    def capture(self) -> dict[str, Any] | None:
        """Return the bound variables."""
        bound = get_contextvars()
        keys = bound if self._keys is None else self._keys
        sizes = {key: _size(key, bound[key]) for key in keys if key in bound}
        values, left = {}, float(MAX_BYTES)
        for key in sorted(sizes, key=sizes.__getitem__):
            if (left := left - sizes[key]) >= 0:
                values[key] = bound[key]
        return values or None

    def restore(self, value: Any) -> AbstractContextManager[object]:
        """Replace the worker's variables, which may describe a Celery trigger, with the job's."""
        clear_contextvars()
        return bound_contextvars(**(value or {}))


def _size(key: str, value: object) -> float:
    """Return a variable's size in bytes, or infinity if it cannot be stored."""
    if issubclass(type(value), LazyObject):  # isinstance() would evaluate it, as for request.user.
        return math.inf
    try:
        # It is nested as deeply as in the context.
        return len(dump_result({"": {key: value}}, max_bytes=MAX_BYTES).encode())
    except ValidationError:
        return math.inf
