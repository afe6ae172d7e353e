"""Validate the connection options of a ``RemoteQueue``."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final
from urllib.parse import unquote

import httpx

import vtrr_django
from vtrr_django.domain.hints import name_hint
from vtrr_django.domain.passwords import has_credentials
from vtrr_django.domain.values import describe, describe_kind
from vtrr_django.exceptions import ConfigurationError

KEEPALIVE_SECONDS: Final = 1.5
"""Less than gunicorn's default of 2, so that servers don't close a connection as it is reused."""

_NO_CREDENTIALS: Final = (
    "base_url: Must not contain a username or password. Pass the secret as secret= instead, and "
    "write an @ in the path as %40."
)


def check_base_url(value: object) -> str:
    """Return the URL without a trailing slash. Errors don't show it, as it may have a password."""
    expected = "base_url: Must have the form http(s)://host[:port][/path]"
    if not isinstance(value, str):
        raise ConfigurationError(f"{expected}, not {describe(value)}.")
    if has_credentials(value.strip().removeprefix("http://").removeprefix("https://")):
        raise ConfigurationError(_NO_CREDENTIALS)
    try:
        url = httpx.URL(value.strip())
    except httpx.InvalidURL:
        raise ConfigurationError(f"{expected}.") from None
    if url.userinfo:
        raise ConfigurationError(_NO_CREDENTIALS)
    has_origin = url.scheme in {"http", "https"} and url.host and (url.port or 1) <= 65_535
    if not has_origin or url.query or url.fragment:
        raise ConfigurationError(f"{expected}.")
    try:
        unquote(url.raw_path, errors="strict")
    except UnicodeDecodeError:
        raise ConfigurationError("base_url: The path is not valid UTF-8.") from None
    return str(url).rstrip("/?#")


def check_secret(value: object) -> str | None:
    """Return a valid secret or None. The error doesn't show the value."""
    with suppress(UnicodeEncodeError):
        if value is None or (isinstance(value, str) and value.encode()):
            return value
    raise ConfigurationError("secret: Must be a non-empty string of valid Unicode, or None.")


def check_http_options(value: object) -> dict[str, Any]:
    """Add our defaults to ``http_options``. Reject what httpx would ignore or only reject later."""
    options = {} if value is None else value
    if not isinstance(options, Mapping):
        raise ConfigurationError(f"http_options: Must be a mapping, not {describe_kind(options)}.")
    valid = inspect.signature(httpx.Client).parameters
    for name in options:
        if name in {"base_url", "timeout"}:
            raise ConfigurationError(
                f"http_options: Must not contain {name}. Pass {name}= to the queue instead."
            )
        if name == "params":
            raise ConfigurationError(
                "http_options: Must not contain params, because they would invalidate request "
                "signatures."
            )
        if name not in valid:
            raise ConfigurationError(
                f"http_options: {str(name)[:100]!r} is not an argument of httpx.Client."
                f"{name_hint(name, valid)}"
            )
    for name in ("mounts", "event_hooks"):
        if not isinstance(options.get(name) or {}, Mapping):
            raise ConfigurationError(f"http_options: {name} must be a mapping.")
    if not all(
        isinstance(one, list | tuple) for one in (options.get("event_hooks") or {}).values()
    ):
        raise ConfigurationError("http_options: The values of event_hooks must be lists.")
    headers = _check_headers(options.get("headers"))
    headers.setdefault("accept", "application/json")
    headers.setdefault("user-agent", f"vtrr-django/{vtrr_django.__version__}")
    # Connections are unlimited, so that no thread has to wait for another's long poll.
    limits = httpx.Limits(max_connections=None, keepalive_expiry=KEEPALIVE_SECONDS)
    return {"limits": limits, **options, "headers": headers, "follow_redirects": False}


def _check_headers(option: Any) -> httpx.Headers:
    """Reject headers that can't be sent. Errors don't show values, which may be secret."""
    try:
        headers = httpx.Headers(option)
    except (AttributeError, TypeError, ValueError):
        raise ConfigurationError(
            "http_options: The headers must be a mapping of ASCII strings."
        ) from None
    for name, value in headers.raw:
        if value != value.strip() or {*b"\0\r\n"} & {*value}:
            raise ConfigurationError(
                f"http_options: The header {name.decode('ascii', 'replace')!r} must not contain "
                "line breaks or NUL characters, or start or end with whitespace."
            )
    return headers
