"""Let code that was written for Celery raise and catch its exceptions under every runner.

Celery is never imported here, because code that uses its exceptions has already imported it.
"""

from __future__ import annotations

import sys
from functools import cache
from typing import Any, TypeVar, cast

_Exception = TypeVar("_Exception", bound=BaseException)


def _celery_class(name: str) -> Any:
    return getattr(sys.modules.get("celery.exceptions"), name, None)


def is_celery(exc: object, name: str) -> bool:
    """Return whether ``exc`` is an instance of the class ``celery.exceptions.<name>``."""
    return isinstance(exc, _celery_class(name) or ())


def catchable(ours: type[_Exception], name: str) -> type[_Exception]:
    """Return ``ours``, or a subclass that ``except celery.exceptions.<name>`` also catches."""
    theirs = _celery_class(name)
    if theirs is None or issubclass(ours, theirs):
        return ours
    return cast("type[_Exception]", _combine(cast("Any", ours), theirs))


@cache
def _combine(ours: type[BaseException], theirs: type[BaseException]) -> type:
    """Return a subclass of both exceptions that is named, printed and pickled like ``ours``."""
    body = {
        "__module__": ours.__module__,
        "__str__": ours.__str__,
        "__reduce__": lambda self: (ours, self.args),
    }
    return type(ours.__name__, (ours, theirs), body)
