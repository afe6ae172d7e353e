"""The Python client for the HTTP API. It doesn't need Django settings."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from vtrr_django.client.liteworks import Liteworks, remote_queue_class

if TYPE_CHECKING:
    from vtrr_django.client.remote import RemoteQueue

__all__ = ["Liteworks", "RemoteQueue"]

if not TYPE_CHECKING:  # a type checker that saw __getattr__ would accept every name

    def __getattr__(name: str) -> Any:
        # Liteworks on a queue of this process needs no httpx.
        if name != "RemoteQueue":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return remote_queue_class()
