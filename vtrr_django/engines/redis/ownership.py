"""Keep a Redis queue for one site's database. ``claim.lua`` has the rules.

A copy of a database has its id too, and so does one that has moved. A new address therefore records
itself in its database, and waits for the owner. If that finds the record, both use one database. If
it doesn't, the new one is a copy. If it never answers, the database has moved.

A refusal is stored in the refused site's database, because its ``cache.clear()`` erases the owner.
"""

from __future__ import annotations

import hashlib
import math
import secrets
import time
from collections.abc import Callable
from typing import Any, Final, Literal

from django.conf import settings

from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.redis.codec import text
from vtrr_django.engines.shared import site
from vtrr_django.exceptions import QueueTaken, StoreUnavailable

NO_OWNER, _UNDECIDED = "-", "?"

SILENCE_SECONDS: Final = 300
"""How long an owner keeps an empty queue without a sign of life. Maintenance gives one a minute.

After a flush, a site that was refused leaves the queue to its previous owner for as long.
"""

ANSWER_SECONDS: Final = 30
"""How long a new address waits for the owner, which may need two reclaim intervals to answer."""

RECHECK_SECONDS: Final = 60.0
"""How long a process relies on a decision that was made without the database."""

Mode = Literal["read", "defer", "claim", "force"]


class Ownership:
    """Provides the token with which one queue's scripts prove that their site owns it.

    ``run`` runs ``claim.lua``. In the mode "read", the queue is never claimed.
    """

    def __init__(
        self, queue: str, config: QueueConfig, address: str, run: Callable[..., Any], mode: Mode
    ) -> None:
        self._queue, self._address, self._run, self._mode = queue, address, run, mode
        cache = settings.CACHES.get(config.options.get("CACHE", ""), {})
        self._prefix = str(cache.get("KEY_PREFIX", ""))
        self._token, self._expires = NO_OWNER, -math.inf
        self._name = _digest(f"{queue} {address}")

    def token(self) -> str:
        """Return the token, or raise QueueTaken. Most calls need neither store."""
        if time.monotonic() >= self._expires:
            self.renew()
        return self._token

    def forget(self) -> None:
        """Check again before the next command, because Redis has rejected the token."""
        self._expires = -math.inf

    def take(self, run: Callable[..., Any]) -> None:
        """Make this site the owner, whichever was. ``run`` runs ``claim.lua`` for that."""
        if isinstance(identity := site.identity(), Exception):
            raise _unidentified(self._queue, identity)
        run(*self._arguments("force", identity))
        site.set_refused(self._name, False)
        self.forget()

    def renew(self) -> None:
        """Tell Redis that the site uses the queue, and get its token."""
        identity, mode, now = site.identity(), self._mode, time.monotonic()
        known = None if isinstance(identity, Exception) else identity
        if known and mode == "claim" and self._name in known.refusals:
            mode = "defer"
        reply, jobs, must_answer = self._run(*self._arguments(mode, identity))
        if (token := text(reply)) == _UNDECIDED:
            self.forget()
            site.set_refused(_digest(site.address()), True)
            raise StoreUnavailable(
                f"Queue {self._queue!r} was last used with another database address. Checking "
                f"whether this site's database is a copy takes up to {ANSWER_SECONDS} seconds."
            )
        if known and mode != "read":
            site.set_refused(self._name, not token)
        if token:
            self._token = token
            self._expires = math.inf if known and token != NO_OWNER else now + RECHECK_SECONDS
            if int(must_answer):
                self._expires = now + site.REUSE_SECONDS
            return
        self.forget()
        if isinstance(identity, Exception):
            raise _unidentified(self._queue, identity)
        raise QueueTaken(self._queue, self._address, int(jobs))

    def _arguments(self, mode: Mode, identity: site.Identity | Exception) -> list[object]:
        own = site.Identity("", "", frozenset(), 0) if isinstance(identity, Exception) else identity
        parts = map(_digest, (own.instance, site.address(), self._prefix))
        times = SILENCE_SECONDS, ANSWER_SECONDS, time.monotonic() - own.read_at
        return [mode, own.id, *parts, secrets.token_hex(8), *times, *own.refusals]


def _digest(value: str) -> str:
    """Another site can read these values, and must not learn the database's address."""
    return hashlib.sha256(value.encode(errors="backslashreplace")).hexdigest()[:16]


def _unidentified(queue: str, cause: Exception) -> StoreUnavailable:
    return StoreUnavailable(
        f"Queue {queue!r} needs the default database to check that its Redis belongs to this "
        f"site. {cause}"
    )
