"""Answers that are none of the API's: of a proxy before it, or of another program there."""

from __future__ import annotations

from typing import Final

import httpx

_SERVED: Final = "Check that base_url points to vtrr_serve or to include('vtrr_django.api.urls')."

_KEPT_OUT: Final = "A proxy or middleware may be blocking the request."

_CURES: Final = {
    400: "The server may require https://, or the host may be missing from ALLOWED_HOSTS.",
    401: _KEPT_OUT,
    403: _KEPT_OUT,
    407: _KEPT_OUT,
}

_AWAY_CURES: Final = {
    429: "Check its rate limit.",
    500: "Check its log.",
    502: "Check that the server behind it is running.",
    503: "Check that the server behind it is running.",
    504: "Raise its timeout above 20 seconds (proxy_read_timeout in nginx).",
}
"""What may be wrong where a status that says "later" does not pass by itself."""

_LONGEST_SHOWN: Final = 300


def away(response: httpx.Response) -> str:
    """Describe a temporary error that did not come from the API."""
    status = response.status_code
    cure = _AWAY_CURES.get(status)
    return f"A proxy or another program returned HTTP {status}." + (f" {cure}" if cure else "")


def no_api(response: httpx.Response, where: str) -> str:
    """Say what was there instead of the API, and the cure; ``where`` is the server, for people."""
    status = response.status_code
    location = response.headers.get("location")
    if location is not None and 300 <= status < 400:
        return _redirected(response, location, where)
    if status == 413:
        return (
            f"A proxy in front of {where} rejected a request of {len(response.request.content):,} "
            "bytes with HTTP 413. Raise its limit to 16 MiB (client_max_body_size 16m in nginx)."
        )
    cure = f"{_CURES[status]} " if status in _CURES else ""
    return (
        f"{where} returned HTTP {status}, but the response did not come from the vtrr-django API. "
        f"{cure}{_SERVED}"
    )


def _redirected(response: httpx.Response, location: str, where: str) -> str:
    moved = _moved(response.request.url, location, where)
    return (
        f"{where} redirected to {location[:_LONGEST_SHOWN]}. The client does not follow "
        "redirects, because a signature is valid for only one path. "
        + (f"Use {moved} as base_url." if moved else _SERVED)
    )


def _moved(asked: httpx.URL, location: str, where: str) -> str:
    """Return where the API has gone as a whole; "": the redirect does not say so."""
    below = str(asked).removeprefix(where)
    try:
        target = asked.join(location)
    except httpx.InvalidURL:
        return ""
    moved = str(target).removesuffix(below)
    # What asks for a log-in has the address in its query.
    good = str(target) != moved != where and not (target.query or target.fragment)
    return moved if good and len(moved) <= _LONGEST_SHOWN else ""
