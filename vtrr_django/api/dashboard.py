"""Serve the dashboard, a single page built from the files in ``page/``.

The page is public because it loads all its data from the API. Its Content Security Policy only
allows its own script and style, and requests to the same origin.
"""

from __future__ import annotations

import base64
import hashlib
import logging
from importlib import resources
from typing import Final

from django.conf import settings
from django.contrib.auth.decorators import login_not_required
from django.http import HttpRequest, HttpResponse
from django.middleware.csrf import get_token
from django.utils.html import format_html
from django.views.decorators.csrf import csrf_exempt, ensure_csrf_cookie

from vtrr_django.api.auth import Caller, authenticate
from vtrr_django.api.responses import ApiError
from vtrr_django.execution.connections.web import outside_transactions

SCRIPTS: Final = (
    *("utils", "api", "polling", "tables", "charts"),
    *("queue_list", "dialogs", "queue_detail", "main"),
)
"""The scripts are concatenated in this order."""

logger = logging.getLogger("vtrr_django.api")

_META: Final = '<meta name="vtrr">'


def _source(name: str) -> str:
    return resources.files("vtrr_django.api").joinpath("page", name).read_text("utf-8")


def _digest(text: str) -> str:
    digest = hashlib.sha256(text.encode()).digest()
    return f"'sha256-{base64.b64encode(digest).decode()}'"


STYLE: Final = _source("dashboard.css")
SCRIPT: Final = "\n".join(_source(f"{name}.js") for name in SCRIPTS)
PAGE: Final = (
    _source("dashboard.html")
    .replace("<style></style>", f"<style>{STYLE}</style>")
    .replace("<script></script>", f"<script>{SCRIPT}</script>")
)

POLICY: Final = "; ".join(
    [
        "default-src 'none'",
        "connect-src 'self'",
        "img-src data:",  # the icon
        f"style-src {_digest(STYLE)}",
        f"script-src {_digest(SCRIPT)}",
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
        # Prevent text from being parsed as HTML, even if the script has a bug.
        "require-trusted-types-for 'script'",
        "trusted-types 'none'",
    ]
)

_HEADERS: Final = {
    "Content-Security-Policy": POLICY,
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    # Django's CSRF check needs the origin of each request.
    "Referrer-Policy": "same-origin",
    # Keep the page, and the secret in it, out of the back/forward cache.
    "Cache-Control": "no-store",
}


@outside_transactions
@login_not_required
@csrf_exempt  # A POST gets 405 instead of 403.
def dashboard(request: HttpRequest) -> HttpResponse:
    """Return the page, which includes whether a secret is needed and a CSRF token for staff."""
    if request.method not in {"GET", "HEAD"}:
        message = f"Method {request.method} is not allowed. Allowed methods: GET, HEAD."
        return ApiError(405, message, headers={"Allow": "GET, HEAD"}).response()
    caller = _caller(request)
    if caller is None:
        return _page(_META)
    if caller.user is None:
        return _page('<meta name="vtrr" data-open="yes">')
    return _page_for_staff(request)


def _caller(request: HttpRequest) -> Caller | None:
    try:
        return authenticate(request, b"")
    except ApiError:
        return None
    except Exception as error:  # noqa: BLE001 - the sessions may be in a database that is down
        logger.warning("Could not authenticate the request (%s).", type(error).__name__)
        return None


@ensure_csrf_cookie
def _page_for_staff(request: HttpRequest) -> HttpResponse:
    header = settings.CSRF_HEADER_NAME.removeprefix("HTTP_").replace("_", "-")
    return _page(
        format_html(
            '<meta name="vtrr" data-open="yes" data-csrf="{}" data-csrf-header="{}">',
            get_token(request),
            header,
        )
    )


def _page(meta: str) -> HttpResponse:
    return HttpResponse(PAGE.replace(_META, meta, 1), headers=_HEADERS)
