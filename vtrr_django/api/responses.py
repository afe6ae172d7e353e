"""JSON responses, and the exception that produces an error response."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any, Final

from django.http import HttpResponse

from vtrr_django.domain.http.protocol import time_to_text

JSON: Final = "application/json"


class ApiResponse(HttpResponse):
    """A response that calls ``after_sending``, if it is set, once the server has sent it."""

    after_sending: Callable[[], None] | None = None

    def close(self) -> None:
        try:
            if self.after_sending is not None:
                self.after_sending()
        finally:
            super().close()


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
        return response


def json_response(body: Mapping[str, Any] | list[Any], status: int = 200) -> ApiResponse:
    """Return a JSON response. Datetimes are formatted as RFC 3339 in UTC."""
    # The output is ASCII, because stored data may contain lone surrogates that UTF-8 can't encode.
    text = json.dumps(body, allow_nan=False, separators=(",", ":"), default=_encode_datetime)
    headers = {"Content-Length": str(len(text)), "X-Content-Type-Options": "nosniff"}
    return ApiResponse(text, content_type=JSON, status=status, headers=headers)


def _encode_datetime(value: object) -> Any:
    if isinstance(value, datetime):
        return time_to_text(value)
    raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable.")
