"""JSON responses, and the exception that produces an error response."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from django.http import HttpResponse

from vtrr_django.domain.http.protocol import time_to_text

JSON: Final = "application/json"


class ApiError(Exception):
    """An error to send to the client. ``extra`` adds keys to the body, such as ``path``."""

    def __init__(
        self, status: int, message: str, *, headers: Mapping[str, str] | None = None, **extra: Any
    ) -> None:
        super().__init__(message)
        self.status = status
        self.headers = headers or {}
        self.body = {"error": message, **extra}

    def response(self) -> HttpResponse:
        response = json_response(self.body, self.status)
        for name, value in self.headers.items():
            response[name] = value
        if self.status == 503:
            response["Retry-After"] = "1"
            # Django would otherwise email ADMINS about every request during an outage.
            response._has_been_logged = True  # type: ignore[attr-defined]
        return response


def json_response(body: Mapping[str, Any] | list[Any], status: int = 200) -> HttpResponse:
    """Return a JSON response. Datetimes are formatted as RFC 3339 in UTC."""
    # The output is ASCII, because stored data may contain lone surrogates that UTF-8 can't encode.
    text = json.dumps(body, allow_nan=False, separators=(",", ":"), default=_encode_datetime)
    headers = {"Content-Length": str(len(text)), "X-Content-Type-Options": "nosniff"}
    return HttpResponse(text, content_type=JSON, status=status, headers=headers)


def _encode_datetime(value: object) -> Any:
    if isinstance(value, datetime):
        return time_to_text(value)
    raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable.")
