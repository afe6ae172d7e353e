"""Open admin pages and measure their time and queries."""

from __future__ import annotations

import time
from collections.abc import Callable
from statistics import median
from typing import Any

from django.contrib.auth.models import Permission, User
from django.db import connection
from django.test import Client


def staff_user() -> User:
    """Return a staff user with all of this app's permissions."""
    user, _ = User.objects.get_or_create(username="staff", is_staff=True)
    user.user_permissions.set(Permission.objects.filter(content_type__app_label="vtrr_django"))
    return user


class Visitor:
    """Opens each page once to warm up, then ``rounds`` times if its name contains ``only``."""

    def __init__(self, rounds: int, only: str) -> None:
        self.pages: list[tuple[str, int, float]] = []
        self.client = Client()
        self.client.force_login(staff_user())
        self._rounds = rounds
        self._only = only

    def get(self, name: str, address: str, **query: str) -> str:
        """Open a page and return its HTML."""
        return self._open(name, lambda: self.client.get(address, query))

    def post(self, name: str, address: str, form: dict[str, Any]) -> str:
        """Send a form that changes nothing, and return the response's HTML."""
        return self._open(name, lambda: self.client.post(address, form))

    def _open(self, name: str, send: Callable[[], Any]) -> str:
        text, _, _ = _measure(name, send)
        if self._only in name:
            runs = [_measure(name, send) for _ in range(self._rounds)]
            _, queries, seconds = zip(*runs, strict=True)
            self.pages.append((name, max(queries), median(seconds)))
        return text


def _measure(name: str, send: Callable[[], Any]) -> tuple[str, int, float]:
    """Return a page's HTML, its number of queries and its seconds."""
    queries = 0

    def count(execute: Any, *args: Any) -> Any:
        nonlocal queries
        queries += 1
        return execute(*args)

    with connection.execute_wrapper(count):
        started = time.perf_counter()
        response = send()
        seconds = time.perf_counter() - started
    text = response.content.decode()
    if response.status_code != 200 or 'vtrr-trouble" role="alert">' in text:
        raise RuntimeError(f"{name}: {response.status_code}: {text[:2000]}")
    return text, queries, seconds
