"""Replace an outcome that cannot be saved, so that its job neither blocks others nor runs again."""

from __future__ import annotations

from dataclasses import replace

from vtrr_django.domain.job import Outcome, OutcomeKind
from vtrr_django.domain.values import storable
from vtrr_django.exceptions import DataRejected
from vtrr_django.execution import error_text


def fallback_outcome(outcome: Outcome, error: BaseException) -> Outcome:
    """Strip the result and traceback from an outcome that can't be saved. A success then fails."""
    if outcome.kind is OutcomeKind.ACK:
        cause = error.problem if isinstance(error, DataRejected) else error_text.reason(error)
        reason = f"The job ran, but its result could not be saved. {cause}"
        outcome = replace(
            outcome, kind=OutcomeKind.FAIL, reason=reason, error_class=error_text.error_class(error)
        )
    return replace(
        outcome,
        reason=_ascii(outcome.reason, error_text.MAX_REASON),
        error_class=_ascii(outcome.error_class, error_text.MAX_ERROR_CLASS),
        traceback="",
        result=None,
        log_attempt=False,
    )


def _ascii(text: str, limit: int) -> str:
    """Escape non-ASCII characters, in case the store rejected one of them."""
    return storable(text.encode("ascii", "backslashreplace").decode(), limit)
