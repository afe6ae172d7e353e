"""How the example starts Redis, or claims a database on an existing server."""

import pytest
import redis

from example_project.demo import redis_server
from example_project.demo.processes import DemoFailed, Processes
from tests import services
from tests.own_redis import PROGRAM


def test_a_server_keeps_its_data_and_never_shares_its_files(tmp_path):
    services.need_program(PROGRAM)
    for starts in (1, 2):
        with Processes() as processes:
            with redis.Redis.from_url(redis_server.start(processes, tmp_path)) as client:
                assert client.incr("starts") == starts
            with pytest.raises(DemoFailed, match="already running"), Processes() as others:
                redis_server.start(others, tmp_path)


def test_only_an_empty_database_can_be_claimed(own_redis, tmp_path):
    server = own_redis({"requirepass": "secret"})
    with server.client() as client:
        client.set("unrelated", "data")

    redis_server.claim(server.url(1), tmp_path / "a")
    redis_server.claim(server.url(1), tmp_path / "a")

    for url in (server.url(0), server.url(1), server.url(2, password="guess")):
        with pytest.raises(DemoFailed, match="VTRR_EXAMPLE_REDIS") as refused:
            redis_server.claim(url, tmp_path / "b")
        assert "secret" not in str(refused.value)
        assert "guess" not in str(refused.value)
    with server.client() as client:
        assert client.keys() == [b"unrelated"]


@pytest.mark.parametrize(
    "url", ["localhost:6379", "redis://", "redis://a:b", "redis://a/b", "redis://:pass#@127.0.0.1"]
)
def test_a_malformed_url_is_rejected(url, tmp_path):
    with pytest.raises(DemoFailed, match="must look like"):
        redis_server.claim(url, tmp_path)
