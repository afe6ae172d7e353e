"""Explain why the database refuses to read or save the records of a Redis queue."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from django.db import Error

from vtrr_django.db.failover import is_forbidden, is_read_only
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models import LeaseRecord, QueueRecord, TenantRecord
from vtrr_django.models.tables import COMPLETED, FAILED, KEY, RECORD

_STATE_TABLES: Final = [model._meta.db_table for model in (QueueRecord, TenantRecord, LeaseRecord)]
_HISTORY_TABLES: Final = [COMPLETED, FAILED, KEY]

_GRANT: Final = "Run: GRANT SELECT, INSERT, UPDATE, DELETE ON {} TO <the current role>"


def is_denied(error: Exception) -> bool:
    """Return whether the database role lacks a privilege."""
    cause = error.__cause__ if isinstance(error, StoreUnavailable) else error
    return isinstance(cause, Error) and is_forbidden(cause) and not is_read_only(cause)


@contextmanager
def explaining_refusals(queue: str) -> Iterator[None]:
    """Add the cure to the database's error if it refuses a statement about records."""
    try:
        yield
    except (Error, StoreUnavailable) as error:
        text = str(error).strip()
        if (cure := _cure(error, text)) and cure not in text:
            error.args = (f"{text}\nQueue {queue!r} {cure}",)
        raise


def _cure(error: Exception, text: str) -> str:
    if is_denied(error) and any(table in text for table in _STATE_TABLES):
        return f"saves its state in the database. {_GRANT.format(', '.join(_STATE_TABLES))}"
    if is_denied(error) and any(table in text for table in _HISTORY_TABLES):
        return (
            "looks up each id and msg_id in its history. "
            f"Run: GRANT SELECT ON {', '.join(_HISTORY_TABLES)} TO <the current role>"
        )
    if is_denied(error):
        return f"saves each job in {RECORD}. {_GRANT.format(RECORD)}"
    if isinstance(error, Error) and is_read_only(error):
        return (
            f"saves each job in {RECORD}. In a read-only transaction, enqueue with "
            "on_commit=False, or after it has ended."
        )
    return ""
