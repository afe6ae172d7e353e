"""Scripts are sent past ``execute_command()`` only if nothing has replaced it."""

import functools

import pytest
import redis

from vtrr_django.engines.redis.packed import PackedCommand

ECHO = PackedCommand(("EVAL", "return ARGV", 0))
ARGS, REPLY = ["é\r\n", b"\xff", 7, 0.1, ""], ["é\r\n".encode(), b"\xff", b"7", b"0.1", b""]


@pytest.fixture
def client(disposable_redis):
    return disposable_redis.client(decode_responses=True)


def test_arguments_arrive_unchanged_and_errors_keep_the_connection(client):
    connection_id = client.client_id()
    with pytest.raises(redis.ResponseError):
        PackedCommand(("EVALSHA", "0" * 40, 0)).send(client, [])
    assert ECHO.send(client, ARGS) == REPLY
    assert client.client_id() == connection_id


@pytest.mark.parametrize("wraps", [True, False])
def test_a_tracing_library_sees_the_command(client, monkeypatch, wraps):
    seen, original = [], redis.Redis.execute_command

    def traced(self, name, *args, **options):
        seen.append(name)
        return original(self, name, *args, **options)

    replacement = functools.wraps(original)(traced) if wraps else traced
    monkeypatch.setattr(redis.Redis, "execute_command", replacement)
    assert ECHO.send(client, ARGS) == REPLY
    assert seen == ["EVAL"]
