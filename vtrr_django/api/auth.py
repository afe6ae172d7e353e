"""Authentication by signature, Basic credentials, staff session or loopback address.

A 401 response never gives a reason. To avoid timing differences, the same digests are computed
whichever headers a request has.
"""

from __future__ import annotations

import ipaddress
import logging
import re
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from django.http import HttpRequest, HttpResponse
from django.middleware.csrf import CsrfViewMiddleware

from vtrr_django.api import nonces
from vtrr_django.api.responses import ApiError
from vtrr_django.conf import get_settings
from vtrr_django.domain.http import basic, signature

_LOCAL_HOST = re.compile(r"(localhost|127\.0\.0\.1|\[::1\])(:[0-9]{1,5})?", re.IGNORECASE)
_PROXY_HEADER_PREFIXES = (
    *("HTTP_FORWARDED", "HTTP_VIA", "HTTP_X_FORWARDED", "HTTP_X_REAL_IP", "HTTP_X_CLIENT_IP"),
    *("HTTP_CF_", "HTTP_CDN_LOOP", "HTTP_TRUE_CLIENT_IP", "HTTP_X_ORIGINAL_", "HTTP_X_ENVOY_"),
    *("HTTP_X_CLUSTER_CLIENT_IP", "HTTP_X_PROXY", "HTTP_FASTLY_", "HTTP_FLY_", "HTTP_X_AMZN_"),
    *("HTTP_X_APPENGINE_", "HTTP_X_AZURE_", "HTTP_X_ARR_", "HTTP_PROXY_"),
)

loopback_allowed = threading.Event()
"""Has the effect of ``ALLOW_LOOPBACK``. ``vtrr_serve`` sets it, so that ``DEBUG`` is enough."""

_loopback_warned = threading.Event()

logger = logging.getLogger("vtrr_django.api")


@dataclass(frozen=True, kw_only=True, slots=True)
class Caller:
    """An authenticated client. ``name`` is a staff username, "vtrr" (the secret) or "loopback"."""

    name: str
    user: Any = None

    def has_perm(self, permission: str) -> bool:
        """Check a staff user's permission. Other callers have all permissions."""
        return self.user is None or bool(self.user.has_perm(permission))


def authenticate(request: HttpRequest, body: bytes) -> Caller:
    """Return the caller or raise a 401. Raise StoreUnavailable if a nonce can't be checked."""
    caller = _identify(request, body)
    if caller is not None:
        return caller
    if not get_settings().secret and _is_local(request) and not _loopback_warned.is_set():
        _loopback_warned.set()
        logger.warning(
            "Rejected a local request because VTRR['SECRET'] is not set, so only staff have "
            "access. Set a secret, or set VTRR['ALLOW_LOOPBACK'] = True if no proxy forwards "
            "requests to this machine."
        )
    # Browsers don't know this scheme, so they neither prompt for the secret nor store it. Vary is
    # always sent so that it doesn't reveal whether the session was read.
    raise ApiError(401, "unauthorized", headers={"WWW-Authenticate": "VTRR", "Vary": "Cookie"})


def authorize(caller: Caller, request: HttpRequest, permission: str | None) -> None:
    """Raise a 403 if a staff user lacks the permission, or writes without a CSRF token."""
    if caller.user is None:
        return
    if permission is None:
        raise ApiError(
            403, "This route is for workers. Authenticate with the secret, not a session."
        )
    if request.method not in {"GET", "HEAD"}:
        csrf = _CsrfCheck(lambda request: HttpResponse())
        csrf.process_request(request)
        csrf.process_view(request, lambda request: HttpResponse(), (), {})
    if not caller.has_perm(permission):
        raise ApiError(403, f"You need the {permission} permission.")


class _CsrfCheck(CsrfViewMiddleware):
    def _reject(self, request: HttpRequest, reason: str) -> Any:
        raise ApiError(
            403, f"CSRF verification failed: {reason} Send the token in the X-CSRFToken header."
        )


def may_read(request: HttpRequest, permission: str) -> bool:
    """Return whether a GET request to a public route may see private details. Never raise."""
    try:
        caller = _identify(request, b"")
        return caller is not None and caller.has_perm(permission)
    except Exception as error:  # noqa: BLE001 - session and user backends can raise anything
        # The message isn't logged because it could contain sensitive data.
        logger.warning("Could not authenticate the request (%s).", type(error).__name__)
        return False


def _identify(request: HttpRequest, body: bytes) -> Caller | None:
    config = get_settings()
    if accepted := config.secrets:
        # Always run both checks, so that the timing doesn't depend on the headers.
        has_password = basic.has_password(_raw_header(request, "authorization"), accepted)
        is_signed = _check_signature(request, body, accepted)
        if "HTTP_X_SIGNATURE" in request.META:
            return Caller(name="vtrr") if is_signed else None
        if has_password:
            return Caller(name="vtrr")
    elif (config.allow_loopback or loopback_allowed.is_set()) and _is_local(request):
        return Caller(name="loopback")
    user: Any = getattr(request, "user", None)
    if user is not None and user.is_active and user.is_staff:
        return Caller(name=user.get_username(), user=user)
    return None


def _raw_header(request: HttpRequest, name: str) -> bytes:
    """Return a header's bytes, which WSGI decodes as Latin-1."""
    value = request.META.get("HTTP_" + name.upper().replace("-", "_"), "")
    return str(value).encode("latin-1", "replace")


def _check_signature(request: HttpRequest, body: bytes, accepted: Sequence[str]) -> bool:
    """Check that the signature is valid and recent. Only then is its nonce used up."""
    timestamp = _raw_header(request, signature.TIMESTAMP)
    nonce = _raw_header(request, signature.NONCE)
    message = signature.canonical(
        request.method or "",
        request.path,
        _raw_query(request),
        timestamp=timestamp.decode("latin-1"),
        nonce=nonce.decode("latin-1"),
        body=body,
    )
    return (
        signature.verify(_raw_header(request, signature.SIGNATURE), accepted, message)
        and signature.is_fresh(timestamp, time.time())
        and signature.is_nonce(nonce)
        and nonces.use(nonce.decode("ascii"))
    )


def _raw_query(request: HttpRequest) -> str:
    query = str(request.META.get("QUERY_STRING", ""))
    try:
        return query.encode("latin-1").decode("utf-8", "surrogateescape")
    except UnicodeEncodeError:  # ASGI has already decoded it.
        return query


def _is_local(request: HttpRequest) -> bool:
    """Return whether a request appears to have been made on this machine.

    The ``Host`` header must be local too, to prevent DNS rebinding. Proxied requests also come
    from this machine. Most proxies add a header or, like nginx before 1.29.7, use HTTP/1.0. Some
    do neither, which is why loopback access has to be enabled explicitly.
    """
    meta = request.META
    if any(name.startswith(_PROXY_HEADER_PREFIXES) for name in meta):
        return False
    if meta.get("SERVER_PROTOCOL") == "HTTP/1.0":
        return False
    try:
        address = ipaddress.ip_address(str(meta.get("REMOTE_ADDR", "")))
    except ValueError:
        return False
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback and bool(_LOCAL_HOST.fullmatch(str(meta.get("HTTP_HOST", ""))))
