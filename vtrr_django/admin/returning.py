"""Return from a form's URL to the page that has the form.

That page is in the query string of the form's URL, because a login discards the form's data.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import urlencode

from django.contrib import messages
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.http import url_has_allowed_host_and_scheme
from django.utils.translation import gettext

PAGE_VAR: Final = "from"

MAX_URL_LENGTH: Final = 2000
"""Web servers refuse a URL of about 4,000 characters, and the login page encodes it again."""


def safe_url(request: HttpRequest, url: str) -> str:
    """Return a URL from a request if it is safe to redirect there, or else ""."""
    is_safe = url_has_allowed_host_and_scheme(url, request.get_host(), request.is_secure())
    return url if is_safe and len(url) <= MAX_URL_LENGTH else ""


def page_to_return_to(request: HttpRequest) -> str:
    """Return the URL of the page whose form has sent a request, or "" if that is unknown."""
    return safe_url(request, request.GET.get(PAGE_VAR, ""))


def current_page(request: HttpRequest) -> str:
    """Return a page's URL or, if it answers another page's form, that page's."""
    return page_to_return_to(request) or request.get_full_path()


def return_query(request: HttpRequest) -> str:
    """Return the query parameter for the URLs of a page's forms."""
    query = urlencode({PAGE_VAR: current_page(request)})
    return query if len(query) <= MAX_URL_LENGTH else ""


def return_after_login(request: HttpRequest, fallback: str) -> HttpResponse:
    """Answer the GET request that the login page makes of a form whose session had expired."""
    if url := page_to_return_to(request):
        messages.info(request, gettext("Nothing was changed. Click the button again."))
    else:  # Another page may have a button with the same label.
        messages.info(request, gettext("Nothing was changed. Go back to the page that you used."))
    return HttpResponseRedirect(url or fallback)
