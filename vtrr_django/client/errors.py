"""Turn failed requests into exceptions that explain how to fix them."""

from __future__ import annotations

import json
import os
import ssl
from typing import Any, Final

import httpx

from vtrr_django.domain.http.protocol import QUOTA_FIELDS, QUOTA_STATUS
from vtrr_django.domain.http.signature import WINDOW
from vtrr_django.exceptions import (
    ConfigurationError,
    DuplicateJobError,
    QuotaExceeded,
    StoreUnavailable,
    UnknownQueueError,
    ValidationError,
    VTRRError,
)

_MAX_MESSAGE_LENGTH: Final = 500
_MAX_URL_LENGTH: Final = 300

_CHECK_URL: Final = (
    "Check that base_url points to vtrr_serve or to include('vtrr_django.api.urls')."
)
_PROXY_HINTS: Final = {
    400: " The server may require https://, or the host may be missing from ALLOWED_HOSTS.",
    **dict.fromkeys((401, 403, 407), " A proxy or middleware may be blocking the request."),
    429: " Check its rate limit.",
    500: " Check its log.",
    **dict.fromkeys((502, 503), " Check that the server behind it is running."),
    504: " Raise its timeout above 20 seconds (proxy_read_timeout in nginx).",
}


def parse_response(
    response: httpx.Response | httpx.RequestError, server: str, *, signed: bool
) -> dict[str, Any]:
    """Return a response's JSON object, or raise. Temporary failures raise StoreUnavailable."""
    if isinstance(response, httpx.RequestError):
        reason = str(response) or type(response).__name__
        hint = _tls_hint(response) or _environment_hint(server)
        raise StoreUnavailable(f"{server} is unavailable ({reason}).{hint}") from response
    status = response.status_code
    try:
        body = json.loads(response.content)
    except (ValueError, RecursionError):
        body = None
    if status < 300 and isinstance(body, dict):
        return body
    error = body.get("error") if isinstance(body, dict) else None
    message = error[:_MAX_MESSAGE_LENGTH] if isinstance(error, str) else ""
    if status >= 500 or status in {408, 425, 429}:
        hint = _PROXY_HINTS.get(status, "") + _environment_hint(server)
        message = message or f"A proxy or another program returned HTTP {status}.{hint}"
        raise StoreUnavailable(f"{server} is unavailable. {message}")
    if not message:
        raise ConfigurationError(
            _describe_proxy_response(response, server) + _environment_hint(server)
        )
    if status == 401:
        raise ConfigurationError(_describe_401(server, signed=signed))
    if status == QUOTA_STATUS and (quota := _quota_error(body)):
        raise quota
    raise _api_error(status, message, body.get("path"), server)


def _environment_hint(server: str) -> str:
    """Name a proxy's variable. Its value may contain a password."""
    names = (f"{server.partition(':')[0]}_proxy", "all_proxy")
    if name := next((name for name in os.environ if name.lower() in names), None):
        return f" If httpx should not use the proxy in {name}, add the server's host to NO_PROXY."
    return ""


def _tls_hint(error: BaseException | None) -> str:
    while error is not None:
        if isinstance(error, ssl.SSLCertVerificationError):
            return (
                " To trust the server's certificate, set SSL_CERT_FILE or pass "
                "http_options={'verify': ssl.create_default_context(cafile=...)}."
            )
        if isinstance(error, ssl.SSLError):
            return " If the server does not use TLS, start base_url with http://."
        error = error.__cause__ or error.__context__
    return ""


def _quota_error(body: Any) -> QuotaExceeded | None:
    values = [body.get(name) for name in QUOTA_FIELDS]
    return QuotaExceeded(*values) if list(map(type, values)) == [str, str, int, int, int] else None


def _api_error(status: int, message: str, path: object, server: str) -> VTRRError:
    if status in {400, 413}:
        if not isinstance(path, str) or not path:
            return ValidationError("request", message)
        return ValidationError(path, message.removeprefix(f"{path}: "))
    if status == 409:
        return DuplicateJobError(message)
    if status == 404:
        return UnknownQueueError(
            f"{server} returned HTTP 404. Check the queue's name, and that base_url is the root "
            f"of the API. Server message: {message}"
        )
    return ConfigurationError(f"{server} rejected the request with HTTP {status}: {message}")


def _describe_401(server: str, *, signed: bool) -> str:
    if not signed:
        return (
            f"{server} requires authentication (HTTP 401). Pass the server's secret to the client "
            "as secret=. It is set with VTRR['SECRET'], or with --secret for vtrr serve."
        )
    return (
        f"{server} rejected the signature (HTTP 401). Check that secret= matches the server's "
        "secret, that no proxy rewrites the path of base_url, and that the two clocks "
        f"differ by at most {WINDOW} seconds."
    )


def _describe_proxy_response(response: httpx.Response, server: str) -> str:
    status = response.status_code
    if response.is_redirect and "location" in response.headers:
        location = response.headers["location"]
        return (
            f"{server} redirected to {location[:_MAX_URL_LENGTH]}. The client does not follow "
            "redirects, because a signature is valid for only one path. "
            f"{_redirect_hint(response.url, location, server)}"
        )
    if status == 413:
        return (
            f"A proxy in front of {server} rejected a request of {len(response.request.content):,} "
            "bytes with HTTP 413. Raise its limit to 16 MiB (client_max_body_size 16m in nginx)."
        )
    return (
        f"{server} returned HTTP {status}, but the response did not come from the vtrr-django API."
        f"{_PROXY_HINTS.get(status, '')} {_CHECK_URL}"
    )


def _redirect_hint(url: httpx.URL, location: str, server: str) -> str:
    """Suggest a new ``base_url`` if the redirect shows that the whole API has moved."""
    try:
        target = url.join(location)
    except httpx.InvalidURL:
        return _CHECK_URL
    root = str(target).removesuffix(str(url).removeprefix(server))
    # A login redirect also ends with the original path, but has it in its query.
    moved = root not in (str(target), server) and not (target.query or target.fragment)
    return f"Use {root} as base_url." if moved and len(root) <= _MAX_URL_LENGTH else _CHECK_URL
