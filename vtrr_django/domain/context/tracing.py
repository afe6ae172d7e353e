"""Keep our own polling out of Sentry's and OpenTelemetry's traces. Neither is ever imported."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from contextvars import ContextVar
from functools import partial
from typing import Any

Resume = Callable[[], AbstractContextManager[None]]

_SENTRY, _INSTRUMENTATION = "sentry_sdk", "opentelemetry.instrumentation.utils"

_suspended: ContextVar[Resume | None] = ContextVar("vtrr_suspended_trace", default=None)


def untraced() -> AbstractContextManager[None]:
    """Keep the enclosed queries and requests, but not errors, out of Sentry and OpenTelemetry."""
    if (_SENTRY in sys.modules or _INSTRUMENTATION in sys.modules) and not _suspended.get():
        return _suspend()
    return nullcontext()


def traced() -> AbstractContextManager[None]:
    """Undo :func:`untraced` for the project's code, such as a signal receiver."""
    return (_suspended.get() or nullcontext)()


def current_trace() -> Resume:
    """Return a function whose block is traced like the caller, even in another thread."""
    get_scope = _loaded(_SENTRY, "get_current_scope")
    get_context = _loaded("opentelemetry.context", "get_current")
    return partial(
        _resume, get_scope and get_scope(), get_context and get_context(), _suspended.get()
    )


def _loaded(module: str, name: str) -> Any:
    """Return a module's attribute, or None if it is not imported yet or is too old to have it."""
    return getattr(sys.modules.get(module), name, None)


@contextmanager
def _suspend() -> Iterator[None]:
    with ExitStack() as stack:
        stack.callback(_suspended.reset, _suspended.set(current_trace()))
        if suppress := _loaded(_INSTRUMENTATION, "suppress_instrumentation"):
            stack.enter_context(suppress())
        if new_scope := _loaded(_SENTRY, "new_scope"):
            stack.enter_context(new_scope()).span = _unsampled_span()
        yield


def _unsampled_span() -> Any:
    """Return a parent whose spans Sentry discards. A ``traces_sampler`` cannot override this."""
    if kind := _loaded("sentry_sdk.traces", "NoOpSpan"):
        return kind()
    # Version 2 discards spans without a parent, unless it streams them as version 3 does.
    options = sys.modules[_SENTRY].get_client().options
    streams = "stream" in (
        options.get("trace_lifecycle"),
        (options.get("_experiments") or {}).get("trace_lifecycle"),
    )
    kind = _loaded("sentry_sdk.traces", "NoOpStreamedSpan")
    return kind() if streams and kind else None


@contextmanager
def _resume(scope: Any, context: Any, suspended: Resume | None) -> Iterator[None]:
    with ExitStack() as stack:
        stack.callback(_suspended.reset, _suspended.set(suspended))
        if scope is not None:
            stack.enter_context(sys.modules["sentry_sdk.scope"].use_scope(scope.fork()))
        if context is not None:
            api = sys.modules["opentelemetry.context"]
            stack.callback(api.detach, api.attach(context))
        yield
