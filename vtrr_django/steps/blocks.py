"""Keep a resumed job from enqueueing the same ``with batch()`` block twice."""

from __future__ import annotations

from collections.abc import Iterable

from vtrr_django.steps.identity import digest
from vtrr_django.steps.records import BATCH_PREFIX, Saved, internal_name
from vtrr_django.steps.run import Steps
from vtrr_django.steps.scopes import Scope, entered_scope


class BlockRecord:
    """Keeps a resumed job from enqueuing the same ``with batch()`` block twice.

    ``earlier_id`` is the batch that an earlier run has probably stored for this block.
    """

    def __init__(self, label: str) -> None:
        self._label, self._checksum = label, 0
        self._entered: Scope | None = None
        self._place: tuple[Scope, str] | None = None
        self._saved: Saved | None = None
        self._was_finished = False
        self.earlier_id = ""

    def open(self, steps: Steps | None) -> None:
        """Guess which batch an earlier run created here, because the job may use its id at once."""
        self._entered = entered_scope()
        if steps is None:
            return
        scope, _ = steps.current_scope("batch")
        for name, saved in scope.saved.copy().items():
            if name not in scope.names and saved.details.get("label") == self._label:
                self.earlier_id = saved.details["id"]
                return

    def reach(self, scope: Scope, name: str) -> None:
        """At the first step or loop (``name``) in ``with batch()``, load an earlier run's batch."""
        if self._place is None:
            key = internal_name(BATCH_PREFIX, name)
            self._place, self._saved = (scope, key), scope.saved.get(key)
            self._was_finished = name in scope.saved and scope.saved[name].finished
            self.earlier_id = self._saved.details.get("id", "") if self._saved else ""
            scope.names.add(key)

    def is_in_step(self) -> bool:
        """Return whether the caller is in a step or loop item begun inside ``with batch()``."""
        return entered_scope() is not self._entered

    def close(self, calls: Iterable[str], *, has_new_work: bool) -> bool:
        """On leaving ``with batch()``, return whether an earlier run has stored the same batch.

        ``calls`` describe its jobs from outside steps. ``has_new_work`` means it has others too.
        """
        if self._place is not None:
            self._checksum = sum(map(digest, calls)) % 2**64
        if self._saved is None:
            is_same = self._was_finished and not self._checksum
        else:
            is_same = self._checksum in (0, self._saved.details.get("calls"))
        if is_same and not has_new_work:
            return True
        self.earlier_id = ""
        return False

    def save(self, batch_id: str) -> None:
        if self._place is not None:
            scope, key = self._place
            details = {"label": self._label, "id": batch_id, "calls": self._checksum}
            scope.put(key, Saved(finished=True, details=details))
