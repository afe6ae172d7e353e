"""A minimal HTTP client that signs in and uploads files through the site's forms."""

from __future__ import annotations

import json
import urllib.request
from collections.abc import Sequence
from http.cookiejar import CookieJar
from typing import Any

from django.core.files.base import ContentFile
from django.test.client import BOUNDARY, MULTIPART_CONTENT, encode_multipart

from example_project.demo.accounts import Account
from example_project.demo.processes import STALL_SECONDS
from example_project.demo.sample_files import File


class Browser:
    """One user's session. Creating it signs the user in, or raises PermissionError."""

    def __init__(self, address: str, account: Account) -> None:
        self._address = address
        self._cookies = CookieJar()
        # Ignore proxy settings, because the server is on this machine.
        self._opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor(self._cookies)
        )
        self._request("login/")  # This sets the CSRF cookie.
        self._request("login/", {"username": account.username, "password": account.password})
        if not self._cookie("vtrr_example_session"):
            raise PermissionError(f"{account.username} could not sign in.")

    def upload(self, files: Sequence[File]) -> None:
        self._request("", {"files": [ContentFile(file.content, file.name) for file in files]})

    def counts(self) -> dict[str, int]:
        """Return the number of this user's uploads in each state."""
        return dict(json.loads(self._request("state/"))["counts"])

    def _cookie(self, name: str) -> str:
        return next((cookie.value or "" for cookie in self._cookies if cookie.name == name), "")

    def _request(self, path: str, form: dict[str, Any] | None = None) -> bytes:
        url, headers = self._address + path, {"Accept": "application/json"}
        request = urllib.request.Request(url, headers=headers)  # noqa: S310 - our own server
        if form is not None:
            request.data = encode_multipart(BOUNDARY, form)
            request.add_header("Content-Type", MULTIPART_CONTENT)
            request.add_header("X-CSRFToken", self._cookie("vtrr_example_csrf"))
        with self._opener.open(request, timeout=STALL_SECONDS) as response:
            return bytes(response.read())
