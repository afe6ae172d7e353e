"""Strict parsing of a request's URL, query and JSON body, and the body size limits."""

from __future__ import annotations

import json
import math
import re
import sys
from typing import Any, Final
from urllib.parse import unquote_to_bytes

from django.http import HttpRequest, RawPostDataException

from vtrr_django.api.responses import JSON, ApiError
from vtrr_django.domain.payloads.payload import MAX_INT_DIGITS
from vtrr_django.domain.values import child_path
from vtrr_django.exceptions import ValidationError

MAX_BODY_BYTES: Final = 16 * 1024 * 1024
"""The largest body that is read. This limit applies before authentication."""

DEFAULT_BODY_BYTES: Final = 4 * 1024 * 1024
"""The largest body that is parsed, unless the queue's ``MAX_PAYLOAD_BYTES`` requires more."""

_NON_ASCII_ESCAPE = re.compile(rb"%[89A-F][0-9A-F]")


def check_url_encoding(request: HttpRequest) -> None:
    """Reject a path or query that isn't percent-encoded UTF-8.

    Django leaves invalid bytes escaped in a path, so ``%FF`` and ``%25FF`` would name the same
    job. In a query, it replaces them with U+FFFD.
    """
    encoding = "utf-8" if hasattr(request, "scope") else "latin-1"  # ASGI or WSGI
    query = str(request.META.get("QUERY_STRING", "")).encode(encoding, "replace")
    for part, raw in (("path", _path_bytes(request)), ("query", unquote_to_bytes(query))):
        try:
            raw.decode()
        except UnicodeDecodeError as error:
            invalid = "".join(f"%{byte:02X}" for byte in raw[error.start : error.end])
            raise ApiError(
                400, f"The {part} must be percent-encoded UTF-8, but it contains {invalid}."
            ) from None


def _path_bytes(request: HttpRequest) -> bytes:
    if hasattr(request, "scope"):
        uri = request.scope.get("raw_path")
    else:
        uri = request.META.get("RAW_URI") or request.META.get("REQUEST_URI")
    if uri:
        raw = uri if isinstance(uri, bytes) else uri.encode("latin-1", "replace")
        return unquote_to_bytes(raw.partition(b"?")[0])
    # The server doesn't provide the raw path, so assume that a remaining "%FF" was an invalid byte.
    return _NON_ASCII_ESCAPE.sub(lambda match: unquote_to_bytes(match[0]), request.path.encode())


def parse_query(request: HttpRequest) -> dict[str, str]:
    """Return the query parameters, rejecting repeated ones."""
    data = {}
    for name, values in request.GET.lists():
        if len(values) != 1:
            raise ValidationError(name, f"Must be given once, not {len(values):,} times.")
        data[name] = values[0]
    return data


def read_body(request: HttpRequest, *, required: bool) -> bytes:
    """Return the raw body. ``required`` makes the ``Content-Length`` header mandatory.

    This reads the stream directly, to bypass the limit that ``DATA_UPLOAD_MAX_MEMORY_SIZE`` sets
    for forms.
    """
    header = request.META.get("CONTENT_LENGTH")
    if "HTTP_TRANSFER_ENCODING" in request.META:
        raise ApiError(411, "Transfer-Encoding is not supported. Send Content-Length instead.")
    if not header and required:
        raise ApiError(411, "The Content-Length header is required.")
    if header and not (header.isascii() and header.isdecimal() and len(header) <= 18):
        raise ApiError(411, "Content-Length must be a number of bytes.")
    length = int(header or 0)
    if length > MAX_BODY_BYTES:  # An unauthenticated client must not learn the queue's settings.
        raise _too_large(
            length,
            f"{DEFAULT_BODY_BYTES:,}, or up to {MAX_BODY_BYTES:,} if the queue has a larger "
            "MAX_PAYLOAD_BYTES",
        )
    if not length:
        return b""
    try:
        body = _read(request, length) or request.body  # Middleware may have read the stream.
    except (OSError, RawPostDataException) as error:
        raise ApiError(
            400, f"The body is shorter than its Content-Length of {length:,}."
        ) from error
    if len(body) != length:
        raise ApiError(
            400, f"Content-Length is {length:,}, but the body's length is {len(body):,}."
        )
    return body


def _read(request: HttpRequest, length: int) -> bytes:
    chunks: list[bytes] = []
    while length and (chunk := request.read(length)):
        chunks.append(chunk)
        length -= len(chunk)
    return b"".join(chunks)


def _too_large(size: int, limit: str) -> ApiError:
    return ApiError(
        413,
        f"The body is {size:,} bytes, but the limit is {limit}. Split it into several requests, "
        "or store a job's data elsewhere and pass its key.",
    )


def parse_body(request: HttpRequest, raw: bytes, max_payload_bytes: int) -> dict[str, Any]:
    """Parse a UTF-8 JSON object, rejecting duplicate keys and numbers that can't be stored."""
    # Parsed JSON can take 50 times the memory of its text. ASCII escapes can triple a payload.
    if len(raw) > (limit := max(DEFAULT_BODY_BYTES, 3 * max_payload_bytes + 1024 * 1024)):
        raise _too_large(len(raw), f"{limit:,}")
    encoding = request.headers.get("Content-Encoding", "identity").strip().lower()
    if encoding != "identity":
        raise ApiError(
            415, f"Content-Encoding {encoding[:20]!r} is not supported. Send the body uncompressed."
        )
    charset = (request.content_params or {}).get("charset", "utf-8").lower()
    if request.content_type != JSON or charset not in {"utf-8", "utf8"}:
        raise ApiError(415, f"Content-Type must be {JSON}, and the charset must be UTF-8.")
    try:
        text = raw.decode()
    except UnicodeDecodeError as error:
        raise ApiError(400, f"The body is not valid UTF-8 at byte {error.start}.") from None
    if text.startswith("\ufeff"):
        raise ApiError(400, "The body must not start with a byte order mark.")
    try:
        body = json.loads(
            text,
            object_pairs_hook=_parse_object,
            parse_float=_parse_float,
            # The default parser is ten times faster, and normally has the same limit.
            parse_int=None if sys.get_int_max_str_digits() == MAX_INT_DIGITS else _parse_int,
            parse_constant=_reject_constant,
        )
    except json.JSONDecodeError as error:
        raise ApiError(400, f"The body is not valid JSON: {error}.") from None
    except ValueError:
        raise ApiError(400, f"Integers must have at most {MAX_INT_DIGITS:,} digits.") from None
    except RecursionError:
        raise ApiError(400, "The JSON body is nested too deeply.") from None
    if not isinstance(body, dict):
        raise ApiError(400, "The body must be a JSON object.")
    return body


def _parse_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    data = dict(pairs)
    if len(data) != len(pairs):
        seen: set[str] = set()
        for name, _ in pairs:
            if name in seen:
                raise ApiError(400, f"The key {child_path('', name)} appears twice in one object.")
            seen.add(name)
    return data


def _parse_float(text: str) -> float:
    number = float(text)
    if not math.isfinite(number):
        raise ApiError(400, f"The number {text[:40]} is out of range. The limit is 1.8e308.")
    return number


def _parse_int(text: str) -> int:
    if len(text.lstrip("-")) > MAX_INT_DIGITS:
        raise ValueError("Too many digits.")
    return int(text)


def _reject_constant(text: str) -> Any:
    raise ApiError(400, f"{text} is not valid JSON. Use a finite number.")
