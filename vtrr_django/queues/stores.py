"""Identify stores and servers, so that one outage is not waited for once per queue."""

from __future__ import annotations

import ssl
from collections.abc import Hashable, Iterable, Mapping
from typing import NamedTuple, TypeVar
from urllib.parse import urlsplit

from vtrr_django.exceptions import QueueTaken

T = TypeVar("T")

_REDIS_PORT = 6379


class StoreKey(NamedTuple):
    """Identifies where a queue or its history is stored.

    ``store`` includes the database and credentials. A network error affects the whole ``server``,
    while an error reply may affect only that store.
    """

    store: Hashable
    server: Hashable

    def find_outage(self, outages: Mapping[Hashable, T]) -> T | None:
        """Return the recorded outage of this store or its server, if any."""
        return next((outages[key] for key in self if key in outages), None)

    def outage_key(self, error: BaseException) -> Hashable:
        """Return the key under which to record this error as an outage."""
        if isinstance(error, QueueTaken):
            return error  # The store's other queues may be ours.
        return self.server if _is_network_error(error) else self.store


def server_of(addresses: Iterable[str]) -> tuple[Hashable, ...] | None:
    """Return the URLs without their databases and credentials, or None if any is invalid."""
    servers: list[Hashable] = []
    for address in addresses:
        try:
            url = urlsplit(address)
            where = (url.hostname, url.port or _REDIS_PORT) if url.hostname else (url.path,)
        except ValueError:
            return None
        if not url.scheme or where == ("",):
            return None
        servers.append((url.scheme, *where))
    return tuple(servers) if servers else None


def _is_network_error(error: BaseException | None) -> bool:
    while error is not None:
        if isinstance(error, OSError):
            return not isinstance(error, ssl.SSLError)
        error = error.__cause__ or error.__context__
    return False
