"""A clock that a test can move forward, for every store and for the process."""

import time
from contextlib import ExitStack, contextmanager
from unittest import mock

from vtrr_django.db import dialect
from vtrr_django.engines.sql import arrivals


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
            object.__setattr__(one, "clock", f"({sql} + {self.offset}000000)" if self.offset else sql)
        arrivals._statements.cache_clear()

    @contextmanager
    def installed(self, engine):
        with ExitStack() as stack:
            stack.callback(lambda: self.advance(-self.offset))
            stack.enter_context(mock.patch.object(dialect, "time", self))
            if engine.transaction_alias is None:
                stack.enter_context(self._in_scripts())
            yield self

    def _in_scripts(self):
        from vtrr_django.engines.redis import commands, scripts

        def load(name, **options):
            script = scripts.load(name, **options)
            assert "local now = " in script.source
            source = script.source.replace("local now = ", f"local now = {self.offset}e6 + ", 1)
            digest = scripts.hashlib.sha1(source.encode(), usedforsecurity=False).hexdigest()
            return scripts.Script(source, script.keys, digest)

        return mock.patch.object(commands, "load", load)
