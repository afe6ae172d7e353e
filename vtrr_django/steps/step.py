"""One call of ``step()``."""

from __future__ import annotations

import inspect
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any
from uuid import UUID

from vtrr_django.domain.values import describe_kind
from vtrr_django.exceptions import JobStopped, ValidationError, is_yield
from vtrr_django.steps.changes import ModelArguments
from vtrr_django.steps.errors import Raised
from vtrr_django.steps.hooks import Checkpoint
from vtrr_django.steps.identity import contents, digest, identity
from vtrr_django.steps.instances import dump_instances, load_instances
from vtrr_django.steps.loaded import is_instance
from vtrr_django.steps.records import (
    CALL_PREFIX,
    Saved,
    Snapshots,
    internal_name,
    load_value,
    refuse,
)
from vtrr_django.steps.run import Steps
from vtrr_django.steps.scopes import THREAD_HINT, Scope
from vtrr_django.steps.watching.source import Caller
from vtrr_django.steps.watching.watch import problems


class Step:
    """Tracks one ``step()`` call: decides if its function must run, and saves or replays it.

    Each failed or unfinished call has a separate record, with its exception and inner steps.
    """

    def __init__(
        self,
        steps: Steps,
        name: str,
        function: object,
        arguments: Sequence[object],
        callers: list[Caller],
    ) -> None:
        self._steps, self._name = steps, name
        self._inputs = [*_inputs_of(function), *arguments]
        self._digest = _digest_of_keys(self._inputs)
        with steps.refusing():
            if not callable(function):
                refuse(name, f"Pass a function and its arguments, not {describe_kind(function)}.")
            claimed = steps.claim(name, self._digest, is_loop=False)
        self._scope, self._is_adopted, self._saved = claimed
        self._point = Checkpoint(self._scope, name, callers, is_loop=False)
        self._call = [
            [one.frame.f_lineno for one in callers],
            len(self._scope.names),
            *self._inputs,
        ]
        self._failures = self._scope.failures.get(name, [])
        self._key = self._call_name(len(self._failures))
        self._inner: Scope | None = None
        self._states: Snapshots = {}
        self._versions: dict[str, int] = {}
        self._arguments = ModelArguments(())
        self._is_cancelled = False

    def _call_name(self, number: int) -> str:
        return internal_name(CALL_PREFIX, f"{number} {self._name}")

    def begin(self) -> bool:
        """Return whether to call the function. If an earlier run saved an exception, raise it."""
        steps, scope = self._steps, self._scope
        record, self._owner = self._record(), self._possible_owner()
        with steps.refusing():
            steps.settle()
            steps.check_lost(self._point, record if record.error else self._saved or record)
            steps.hooks.reach(scope, self._name)
            if steps.hooks.saves:
                self._arguments = ModelArguments(self._inputs)
            if record.error is None and self._saved is None:
                self._enter(record)
                return True
            if record.error is None:
                self._pass()
                return False
        scope.restore_states(record.error.states)
        scope.failures[self._name] = [*self._failures, self._call]
        raise steps.replay(scope, self._key, self._name)

    def _enter(self, record: Saved) -> None:
        steps, scope = self._steps, self._scope
        self._versions = scope.state_versions(record.details.get("versions", {}))
        steps.hooks.before_work(self._point)
        self._watch = steps.watch(self._point)
        self._states = scope.begin_states(is_new_work=not record.inner)
        self._inner = inner = Scope(scope, record.inner, self._on_inner_change)
        inner.step_name, inner.older_threads = self._name, threading.enumerate()
        inner.callers, inner.place = self._point.callers, self._name
        steps.enter(inner, None, is_adopted=self._is_adopted)
        if self._is_cancelled:  # An asyncio task no longer waits for this thread.
            steps.exit(inner)

    def _pass(self) -> None:
        """Skip a finished step, but repeat its changes to ``state()`` values and arguments."""
        assert self._saved is not None  # noqa: S101
        details, keys = self._saved.details, self._arguments.keys
        if self._owner and details.get("owner", self._owner) != self._owner:
            refuse(self._name, f"Another item or step has used this name. {THREAD_HINT}")
        has_changed = self._digest not in (0, details.get("call", self._digest))
        is_next_call = has_changed and self._digest == self._scope.furthest.get("call")
        if is_next_call or (keys and set(keys).isdisjoint(details.get("rows", keys))):
            refuse(
                self._name,
                "An earlier run has finished it for another row, so this one would be skipped. "
                "Loop with iterate() or choose the row in a step, and restart the job.",
            )
        self._scope.restore_states(self._saved.states)
        self._arguments.apply(details.get("changes", {}))
        self._steps.finalize_errors()

    def _lost(self) -> dict[str, str]:
        return problems(
            self._watch.changed, f"Step {self._name!r}", "Return the value from the step"
        )

    def _possible_owner(self) -> str:
        """Return a tag for the running step or item that may have started this thread or task.

        It is that step's name, a hash of this call's inputs for a loop item, or "". A later run
        compares it, to detect that two of them have used the same step name.
        """
        for other in self._steps.scopes_in(self._scope):
            if not other.step_name:
                return str(digest(identity(self._inputs)))
            if self._is_adopted and not other.is_adopted:
                return other.step_name
        return ""

    def _record(self) -> Saved:
        return self._scope.saved.get(self._key) or Saved()

    def _on_inner_change(self, inner: Mapping[str, Saved]) -> None:
        self._update(inner=inner)

    def _update(self, **changes: Any) -> None:
        self._scope.put(self._key, replace(self._record(), is_legacy=False, **changes))

    def fail(self, error: BaseException) -> None:
        """End the call after any exception. The job can try it again under the same name."""
        steps, scope, self._is_cancelled = self._steps, self._scope, True
        scope.names.discard(self._name)
        self._point.callers.clear()
        if self._saved is None and any(self._versions.values()):
            self._update(details={"versions": self._versions})
        if (inner := self._inner) is None:
            return
        steps.exit(inner)
        scope.failures[self._name] = [*self._failures, self._call]
        if not steps.hooks.saves or is_yield(error) or isinstance(error, JobStopped):
            return
        with steps.refusing():
            states = inner.end_states(self._states, is_finished=False, is_last=True)
        steps.raised.append((scope, self._key, raised := Raised(self._name, error, states)))
        self._watch.compare(is_last=True)
        raised.saved.lost = self._lost()
        if isinstance(error, Exception):  # Save it even if a transaction is rolled back.
            self._update(error=raised.saved)

    def finish(self, value: object) -> None:
        steps, inner = self._steps, self._inner
        assert inner is not None  # noqa: S101
        with steps.refusing():
            text, details = self._dump(value)
            states = inner.end_states(self._states, is_finished=True, is_last=True)
        self._watch.compare(is_last=True, replayed=self._arguments.replayed)
        self._watch.check_rows(is_last=True)
        self._saved = saved = Saved(text, True, details=details, states=states, lost=self._lost())
        self._inner, inner.is_finished = None, True

        def publish() -> None:
            steps.finalize_errors()
            self._scope.put(self._name, saved)
            self._close_records()
            steps.lose(self._scope, saved.lost)
            steps.state.has_progressed = True
            steps.hooks.save()

        try:
            steps.after_commit(self._scope, publish)
        finally:
            steps.exit(inner)
        steps.hooks.after_work(self._point)

    def _dump(self, value: object) -> tuple[str, dict[str, Any]]:
        if inspect.iscoroutine(value):
            value.close()
            refuse(self._name, "The function is async. Use await astep() instead.")
        arguments = self._arguments
        parts: dict[str, Any] = {"call": self._digest, "owner": self._owner}
        parts |= {"rows": arguments.keys, "changes": arguments.changes()}
        details: dict[str, Any] = {name: part for name, part in parts.items() if part}
        try:
            return self._steps.state.dump_value(self._name, value), details
        except ValidationError:
            value, details["instances"] = dump_instances(self._name, value)
            if not details["instances"]:
                raise
        self._steps.state.check_size(f"step {self._name!r}", len(details["instances"]))
        return self._steps.state.dump_value(self._name, value), details

    def _close_records(self) -> None:
        """After a success, mark the records of the step's earlier calls as finished.

        Drop their exceptions if this call retried them, or later runs would repeat the retry waits.
        """
        is_retry = all(_is_same_call(self._call, other) for other in self._failures)
        for name in map(self._call_name, range(len(self._failures) + 1)):
            if (record := self._scope.saved.get(name)) is not None:
                error = record.error if record.error and record.error.value else None
                self._scope.put(name, Saved(finished=True, error=None if is_retry else error))

    def result(self) -> Any:
        assert self._saved is not None  # noqa: S101
        value, places = load_value(self._saved.value), self._saved.details.get("instances")
        return load_instances(value, places) if places else value


def _inputs_of(function: Any) -> list[object]:
    """Return a function's code and the objects that it is bound to."""
    if inspect.ismethod(function):
        return [function.__self__, function.__func__]
    if type(function) is partial:
        return [*_inputs_of(function.func), *function.args, *function.keywords.values()]
    if not inspect.isfunction(function):
        return [function]
    inputs: list[object] = [function.__code__, *(function.__defaults__ or ())]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # The variable has no value yet.
            inputs.append(cell.cell_contents)
    return inputs


def _digest_of_keys(inputs: Sequence[Any]) -> int:
    """Hash a call whose function only gets rows or their keys. Return 0 for any other call."""
    code, *values = inputs
    has_keys = all(type(one) in (int, str, UUID) or is_instance(one) for one in values)
    is_known = has_keys and inspect.iscode(code)
    return digest(identity([code.co_name, code.co_firstlineno, *values])) if is_known else 0


def _is_same_call(first: Sequence[object], second: Sequence[object]) -> bool:
    return len(first) == len(second) and all(
        one is other or (type(one) is type(other) and (contents(one) or "?") == contents(other))
        for one, other in zip(first, second, strict=True)
    )
