"""A clock that a test can move forward, for every store."""

import hashlib
import time
from contextlib import contextmanager
from dataclasses import replace
from unittest import mock

from vtrr_django.db import dialect
from vtrr_django.engines.redis import commands, scripts
from vtrr_django.engines.sql import arrivals, enqueue


class Clock:
    """``offset`` is how many seconds the stores are ahead of the real time."""

    def __init__(self):
        self.offset = 0
        self._sql = {one: one.clock for one in (dialect.POSTGRESQL, dialect.MYSQL)}

    def time_ns(self):
        return time.time_ns() + self.offset * 10**9

    def advance(self, seconds):
        self.offset += seconds
        for one, sql in self._sql.items():
            shifted = f"({sql} + {self.offset}000000)" if self.offset else sql
            object.__setattr__(one, "clock", shifted)
        arrivals._statements.cache_clear()
        enqueue._insert_marked_sql.cache_clear()

    @contextmanager
    def installed(self):
        cached = commands.Commands._script

        def uncached(own, *args):
            own._scripts.clear()
            return cached(own, *args)

        with (
            mock.patch.object(dialect, "time", self),
            mock.patch.object(commands, "load", self._load),
            mock.patch.object(commands.Commands, "_script", uncached),
        ):
            try:
                yield self
            finally:
                self.advance(-self.offset)

    def _load(self, name, **options):
        script = scripts.load(name, **options)
        source = script.source.replace("local now = ", f"local now = {self.offset}e6 + ", 1)
        digest = hashlib.sha1(source.encode(), usedforsecurity=False).hexdigest()
        return replace(script, source=source, digest=digest)
