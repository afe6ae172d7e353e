"""Carry structlog's context variables, such as the ``request_id`` of django-structlog."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import AbstractContextManager
from typing import Any

from structlog.contextvars import bound_contextvars, clear_contextvars, get_contextvars

from vtrr_django.domain.payload import dump_result
from vtrr_django.domain.propagation import Propagator
from vtrr_django.exceptions import ValidationError

MAX_VALUE_BYTES = 1024


class StructlogPropagator(Propagator):
    """Binds in a job the variables that were bound when it was enqueued.

    A value that is large or cannot be stored is left out, so that logging never fails an enqueue.

    Args:
        keys: The variables to carry. Defaults to all.
    """

    name = "structlog"

    def __init__(self, keys: Collection[str] | None = None) -> None:
        self._keys = [keys] if isinstance(keys, str) else keys

    def capture(self) -> dict[str, Any] | None:
        """Return the bound variables."""
        values = {
            key: value
            for key, value in get_contextvars().items()
            if (self._keys is None or key in self._keys) and _can_store(key, value)
        }
        return values or None

    def restore(self, value: Any) -> AbstractContextManager[object]:
        """Replace the worker's variables, which may describe a Celery trigger, with the job's."""
        clear_contextvars()
        return bound_contextvars(**(value or {}))


def _can_store(key: str, value: object) -> bool:
    try:
        dump_result({"": {key: value}}, max_bytes=MAX_VALUE_BYTES)  # As deep as in the context.
    except ValidationError:
        return False
    return True
