"""Decide what is known about an action that has raised an error."""

from __future__ import annotations

import socket

from django.contrib import messages
from django.http import HttpRequest
from django.utils.translation import gettext

from vtrr_django.db.store import is_contention
from vtrr_django.exceptions import StoreUnavailable

_NEVER_CONNECTED = (ConnectionRefusedError, FileNotFoundError, socket.gaierror)


def may_have_been_applied(error: Exception) -> bool:
    """Return False only if a write is known to have failed. A timeout doesn't prove that."""
    if not isinstance(error, StoreUnavailable) or is_contention(error):
        return False
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, _NEVER_CONNECTED):
        cause = cause.__cause__ or cause.__context__
    return cause is None


def report_unchanged(request: HttpRequest, error: object) -> None:
    """Show the error that prevented an action."""
    messages.error(request, gettext("Nothing was changed. %(error)s") % {"error": error})
