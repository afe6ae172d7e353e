"""Recognize and create the fakeredis clients of a project's tests."""

from __future__ import annotations

from collections.abc import Mapping
from importlib import import_module
from typing import Any

from django.conf import settings

from vtrr_django.engines.redis.client import REDIS_ERRORS, Client, connect, is_fake
from vtrr_django.exceptions import ConfigurationError


def is_configured(options: Mapping[str, Any]) -> bool:
    """Return whether a queue's connection uses fakeredis, without contacting any server."""
    if (client := options.get("CLIENT")) is not None:
        return is_fake(client)
    if (alias := options.get("CACHE")) and _may_be_cluster(alias):
        return False
    try:
        return is_fake(connect(options))
    except (ConfigurationError, *REDIS_ERRORS):  # Test settings often have a local memory cache.
        return False


def _may_be_cluster(alias: str) -> bool:
    """Return whether a cache names a cluster's classes. That client connects when it is created."""
    cache: Mapping[str, Any] = settings.CACHES.get(alias, {})
    classes = [
        value
        for key, value in cache.get("OPTIONS", {}).items()
        if key.endswith(("CLASS", "FACTORY"))
    ]
    factory = getattr(settings, "DJANGO_REDIS_CONNECTION_FACTORY", "")
    return "cluster" in str([cache.get("BACKEND"), factory, *classes]).lower()


def new_client() -> Client:
    """Return the client of a new, empty fakeredis server."""
    fakeredis = import_module("fakeredis")
    client: Client = fakeredis.FakeRedis(server=fakeredis.FakeServer())
    return client
