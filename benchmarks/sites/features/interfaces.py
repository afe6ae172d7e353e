"""Call commands, the admin and the HTTP API as their users do."""

from __future__ import annotations

import base64
import contextlib
import html
import io
import re
from typing import Any
from urllib.parse import urlencode

from django.core.management import CommandError, call_command
from django.test import Client

from benchmarks.sites.pages.visitor import staff_user
from benchmarks.sites.settings import VTRR

QUEUE_PAGE = "/admin/vtrr_django/queuestate/default/"


def command(name: str, *args: str, queue: str | None = "default") -> None:
    """Run a command without its output."""
    output = io.StringIO()
    options = ["--queue", queue] if queue else []
    call_command(f"vtrr_{name}", *args, *options, stdout=output, stderr=output)


def health_command() -> None:
    """Run ``vtrr_health``, whose exit code reports its findings."""
    with contextlib.suppress(CommandError, SystemExit):
        command("health")


class Admin:
    """A staff user. Paths are relative to the queue's page."""

    def __init__(self) -> None:
        self._client = Client()
        self._client.force_login(staff_user())

    def get(self, path: str = "", **query: str) -> str:
        return _text(self._client.get(_url(path, query)))

    def post(self, path: str, **form: Any) -> str:
        return _text(self._client.post(_url(path, {}), form))

    def confirm(self, path: str, **query: str) -> None:
        """Open a page, and submit its form and those that follow until the action has ended."""
        self.submit(_url(path, query), self.get(path, **query))

    def submit(self, url: str, page: str) -> None:
        while form := _confirmation(page):
            action = re.search(r'<form[^>]* action="([^"]+)"', form)
            url = html.unescape(action[1]) if action else url
            pairs = re.findall(r'type="(?:hidden|submit)" name="(\w+)" value="([^"]*)"', form)
            fields = {name: html.unescape(text) for name, text in pairs if name != "stop"}
            page = _text(response := self._client.post(url, fields))
            if "/failedjob/run/" in (location := response.headers.get("Location", "")):
                page = _text(self._client.get(location))  # The progress of a bulk action.


class Http:
    """A program that has the API's secret."""

    def __init__(self) -> None:
        credentials = base64.b64encode(f"vtrr:{VTRR['SECRET']}".encode()).decode()
        self._client = Client(headers={"Authorization": f"Basic {credentials}"})

    def get(self, path: str, **query: Any) -> None:
        response = self._client.get(f"/jobs/{path}", query)
        if path != "health":  # Its status code reports its findings.
            _text(response)

    def post(self, path: str, **body: Any) -> Any:
        response = self._client.post(f"/jobs/{path}", body, content_type="application/json")
        _text(response)
        return response.json()


def _url(path: str, query: dict[str, str]) -> str:
    base = f"/admin/vtrr_django{path}" if path.startswith("/") else f"{QUEUE_PAGE}{path}"
    return f"{base}?{urlencode(query)}" if query else base


def _confirmation(page: str) -> str | None:
    forms = re.findall(r"<form[^>]* method=\"post\".*?</form>", page, re.DOTALL)
    return next((form for form in forms if "logout" not in form), None)


def _text(response: Any) -> str:
    text: str = response.content.decode()
    if response.status_code >= 400 or 'vtrr-trouble" role="alert">' in text:
        raise RuntimeError(f"{response.request['PATH_INFO']}: {response.status_code}: {text[:999]}")
    return text
