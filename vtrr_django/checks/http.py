"""Checks for the HTTP API's authentication settings."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Any

from django.conf import settings
from django.core import checks
from django.core.checks import CheckMessage, Error
from django.urls import URLResolver, get_resolver

from vtrr_django import conf
from vtrr_django.checks.secret import MIN_SECRET_LENGTH, weakness
from vtrr_django.exceptions import ConfigurationError

_SECRET_PATH = "settings.VTRR['SECRET']"
_GOOD_SECRET = 'Use at least 32 random characters. Generate them with "openssl rand -hex 32".'


def check_secrets(**kwargs: Any) -> Iterator[CheckMessage]:
    """E016, W016: A secret is unsafe or weak. The messages never include it."""
    secrets = _secrets()
    for item in secrets:
        yield from _check_secret(*item)
    if len({secret for _, secret in secrets}) < len(secrets):
        yield checks.Warning(
            "The two secrets are identical.",
            hint=(
                "To rotate the secret, list the new one and the old one. Remove the old one "
                "when no client uses it."
            ),
            obj=_SECRET_PATH,
            id="vtrr.W016",
        )


def _check_secret(path: str, secret: str) -> Iterator[CheckMessage]:
    reason = weakness(secret)
    if secret in (settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS):
        reason = "is also a Django SECRET_KEY, so API clients could forge sessions"
    if reason is not None:
        yield Error(
            f"The secret {reason}. Anyone who knows or guesses it has full access to the HTTP API.",
            hint=_GOOD_SECRET,
            obj=path,
            id="vtrr.E016",
        )
    elif len(secret) < MIN_SECRET_LENGTH:
        yield checks.Warning(
            f"The secret has only {len(secret)} characters. An attacker who captures a signed "
            "request can try to guess it offline.",
            hint=_GOOD_SECRET,
            obj=path,
            id="vtrr.W016",
        )


def _secrets() -> list[tuple[str, str]]:
    """Return the path and value of each secret. E001 reports invalid settings."""
    try:
        found = conf.get_settings().secret
    except ConfigurationError:
        return []
    if found is None or isinstance(found, str):
        return [(_SECRET_PATH, found)] if found else []
    return [(f"{_SECRET_PATH}[{index}]", item) for index, item in enumerate(found)]


def check_metrics(**kwargs: Any) -> Iterator[CheckMessage]:
    """W036: Prometheus cannot authenticate for the ``metrics`` view."""
    if _secrets() or not getattr(settings, "ROOT_URLCONF", None):
        return
    views = list(_views(get_resolver()))  # This imports the module, if the project uses it.
    module = sys.modules.get("vtrr_django.contrib.prometheus")
    if module is not None and module.metrics in views:
        yield checks.Warning(
            "The metrics view refuses Prometheus, because SECRET is not set.",
            hint=(
                "Set SECRET, and give it to Prometheus as its Basic authentication password. If "
                "you protect that URL yourself, route it to public_metrics instead."
            ),
            obj=_SECRET_PATH,
            id="vtrr.W036",
        )


def _views(resolver: URLResolver) -> Iterator[object]:
    for pattern in resolver.url_patterns:
        yield from _views(pattern) if isinstance(pattern, URLResolver) else [pattern.callback]


def check_loopback(**kwargs: Any) -> Iterator[CheckMessage]:
    """W017: Any local process can use the HTTP API."""
    try:
        parsed = conf.get_settings()
    except ConfigurationError:
        return
    if parsed.secret is not None or not parsed.allow_loopback:
        return
    yield checks.Warning(
        "ALLOW_LOOPBACK is on and SECRET is not set, so any local process has full access to "
        "the HTTP API. A proxy on this machine can extend that access to anyone.",
        hint=f"Set SECRET and remove ALLOW_LOOPBACK. {_GOOD_SECRET}",
        obj="settings.VTRR['ALLOW_LOOPBACK']",
        id="vtrr.W017",
    )
