"""The context variables that the project set while it started, such as Django's script prefix.

Only the thread that loaded the project has them. Our threads and each job inherit copies.
"""

from __future__ import annotations

import copy
import decimal
import threading
from collections.abc import Mapping
from contextvars import ContextVar, copy_context
from enum import Enum
from typing import Any, Final

Values = Mapping[ContextVar[Any], Any]

_UNSET: Final = object()

_CONNECTIONS: Final = {"BaseCache", "BaseDatabaseWrapper", "BaseTaskBackend", "Executor"}
"""The base classes of what Django and asgiref keep in a ``Local`` for one thread only."""

_PYTHONS_DECIMALS: Final = decimal.Context(
    prec=28,
    rounding=decimal.ROUND_HALF_EVEN,
    Emin=-999999,
    Emax=999999,
    capitals=1,
    clamp=0,
    flags=[],
    traps=[decimal.InvalidOperation, decimal.DivisionByZero, decimal.Overflow],
)

_values: Values = {}
_decimals: decimal.Context | None = None
_inherited: ContextVar[Values] = ContextVar("vtrr_inherited")


def record() -> None:
    """Make the caller's context the startup context. Never call this in a request or a job."""
    global _values  # noqa: PLW0603 - a process starts once
    _values = {
        variable: value
        for variable, value in copy_context().items()
        if not variable.name.startswith(("vtrr_", "decimal_context"))
        and not (_is_local(variable) and _holds_connections(value))
    }
    record_decimals()


def record_decimals() -> None:
    """Record this thread's ``decimal`` context, if the project has changed it."""
    global _decimals  # noqa: PLW0603
    context = copy_context().run(decimal.getcontext)  # Don't create one for the caller.
    _decimals = None if _is_unchanged(context) else context


def inherit() -> None:
    """Set each startup variable to a new copy, unless this context has a value of its own."""
    before, inherited = _inherited.get(_values), {}
    for variable, value in _values.items():
        current = variable.get(_UNSET)
        if current is _UNSET or current is before.get(variable, _UNSET):
            inherited[variable] = _copy_local(value) if _is_local(variable) else _copy(value)
            variable.set(inherited[variable])
    _inherited.set(inherited)
    if _decimals is not None and _is_unchanged(decimal.getcontext()):
        decimal.setcontext(_decimals.copy())


def _is_unchanged(context: decimal.Context) -> bool:
    """Return whether a thread could have got this context without the project asking for it."""
    defaults = (_PYTHONS_DECIMALS, decimal.DefaultContext)
    return any(_settings(context) == _settings(default) for default in defaults)


def _settings(one: decimal.Context) -> tuple[object, ...]:
    return one.prec, one.rounding, one.Emin, one.Emax, one.capitals, one.clamp, one.traps


def _is_local(variable: ContextVar[Any]) -> bool:
    return variable.name == "asgiref.local"


def _holds_connections(storage: Any) -> bool:
    values = getattr(storage, "data", storage).values()
    return any(base.__name__ in _CONNECTIONS for one in values for base in type(one).__mro__)


def _copy_local(storage: Any) -> Any:
    """Copy the attributes of a ``Local``. Newer versions of asgiref tie them to a thread."""
    if isinstance(storage, dict):
        return {name: _copy(value) for name, value in storage.items()}
    return type(storage)(threading.get_ident(), _copy_local(storage.data))


def _copy(value: Any) -> Any:
    """Copy an object and its containers, so that one job's changes don't reach the others.

    A deep copy would duplicate whatever the object refers to, such as a client's connections.
    """
    if issubclass(kind := type(value), str | int | Enum):  # isinstance() evaluates a lazy object.
        return value
    try:
        is_instance = hasattr(value, "__dict__")
        if hasattr(kind, "__del__") or not (is_instance or hasattr(kind, "__copy__")):
            return _copy_containers(value, {})  # A copy's finalizer would close the original.
        if (duplicate := copy.copy(value)) is not value and is_instance:
            vars(duplicate).update(_copy_containers(vars(duplicate), {}))
    except Exception:  # noqa: BLE001 - an object that refuses to be copied is shared, like a global
        return value
    return duplicate


def _copy_containers(value: Any, copies: dict[int, Any]) -> Any:
    if type(value) not in (dict, list, set):
        return value
    if id(value) not in copies:
        copies[id(value)] = duplicate = value.copy()
        if isinstance(duplicate, dict):
            duplicate.update({key: _copy_containers(one, copies) for key, one in value.items()})
        elif isinstance(duplicate, list):
            duplicate[:] = [_copy_containers(one, copies) for one in value]
    return copies[id(value)]
