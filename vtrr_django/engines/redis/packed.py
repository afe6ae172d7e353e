"""Send script calls with their keys encoded in advance, as encoding outlasts the round trip."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

import redis

# redis-py requires a command name before 5.3, and deprecates it later.
_COMMAND_NAME = ("EVALSHA",) if redis.VERSION[:2] < (5, 3) else ()


class PackedCommand:
    """A Redis command whose first arguments are encoded only once."""

    def __init__(self, start: Sequence[Any]) -> None:
        self.start = start
        self._packed = _pack(start)

    def send(self, node: Any, args: Sequence[Any]) -> Any:
        """Run the command with more arguments, and return its reply without decoding it."""
        execute = node.execute_command
        if (
            node.connection
            or execute.__module__ != "redis.client"
            or hasattr(execute, "__wrapped__")
        ):
            # A subclass or a tracing library must see every command.
            return execute(*self.start, *args, NEVER_DECODE=True)
        data = b"*%d\r\n%b%b" % (len(self.start) + len(args), self._packed, _pack(args))
        pool = node.connection_pool
        connection = pool.get_connection(*_COMMAND_NAME)

        def exchange() -> Any:
            connection.send_packed_command([data])
            return connection.read_response(disable_decoding=True)

        # In redis-py 5, this callback raises the errors that must not be retried.
        on_error = getattr(node, "_disconnect_raise", None) or _disconnect
        try:
            return connection.retry.call_with_retry(exchange, partial(on_error, connection))
        except redis.ResponseError:
            raise
        except BaseException:
            connection.disconnect()  # The reply may still arrive.
            raise
        finally:
            pool.release(connection)


def _disconnect(connection: Any, error: Exception) -> None:
    connection.disconnect()


def _pack(args: Sequence[Any]) -> bytes:
    parts = []
    for arg in args:
        value = arg if type(arg) is bytes else str(arg).encode()
        parts.append(b"$%d\r\n%b\r\n" % (len(value), value) if value else b"$0\r\n\r\n")
    return b"".join(parts)
