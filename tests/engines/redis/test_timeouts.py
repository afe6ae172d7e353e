"""A project's Redis client may have no timeouts. Our connections do, and its own don't change."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import fakeredis
import pytest
import redis
from django.core.cache import caches
from django.test import override_settings
from django_redis import get_redis_connection
from redis.credentials import UsernamePasswordCredentialProvider

from tests import services
from tests.engines.redis.test_client import DJANGO, given
from tests.ports import claim_port, give_back
from tests.redis_setups import ClusterSetup
from vtrr_django.engines.redis.client import REDIS_ERRORS, connect, is_fake
from vtrr_django.engines.redis.routing import Router

pytestmark = pytest.mark.redis_py_versions

NO_TIMEOUT = {"socket_timeout": None}  # This is the default before redis-py 8.


def router_of(client):
    return Router("q", {}, client)


def ping(router):
    return router.run(lambda node: node.ping())


def assert_gives_up(router, *servers):
    with ThreadPoolExecutor() as threads:
        for server in servers:
            server.freeze()
        try:
            error = threads.submit(ping, router).exception(timeout=40)
        finally:
            for server in servers:
                server.thaw()
    assert isinstance(error, REDIS_ERRORS)
    assert ping(router)


def django_redis(server, **options):
    with given(url=server.url(), connection_pool_kwargs=NO_TIMEOUT, **options):
        return Router("q", {"CACHE": "jobs"})


def blocking_pool(server):
    return django_redis(server, connection_pool_class="redis.BlockingConnectionPool")


def builtin_cache(server):
    cache = {"BACKEND": DJANGO, "LOCATION": server.url(), "OPTIONS": NO_TIMEOUT}
    with override_settings(CACHES={"default": cache}):
        return Router("q", {"CACHE": "default"})


def unix_socket(server):
    return router_of(redis.Redis.from_url(f"unix://{server.socket}", **NO_TIMEOUT))


def default_client(server):
    return router_of(redis.Redis("127.0.0.1", server.port))


def single_connection(server):
    client = redis.Redis("127.0.0.1", server.port, single_connection_client=True, **NO_TIMEOUT)
    return router_of(client)


KINDS = [django_redis, blocking_pool, builtin_cache, unix_socket, default_client, single_connection]


@pytest.mark.parametrize("kind", KINDS)
def test_our_connections_have_a_timeout(disposable_redis, kind):
    router = kind(disposable_redis)
    assert ping(router)
    assert router.client.connection is None
    assert router.client.connection_pool.make_connection().socket_timeout == 5


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_a_frozen_server(own_redis, kind):
    server = own_redis()
    router = kind(server)
    assert ping(router)
    assert_gives_up(router, server)


@pytest.mark.slow
def test_a_frozen_server_with_tls(own_redis, tmp_path, request):
    services.need_program("openssl")
    pem, port = tmp_path / "redis.pem", claim_port()
    request.addfinalizer(lambda: give_back(port))
    command = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=127.0.0.1 -addext"
    files = ["subjectAltName=IP:127.0.0.1", "-keyout", pem, "-out", pem]
    subprocess.run([*command.split(), *files], check=True, capture_output=True)
    server = own_redis(
        {"tls-port": port, "tls-cert-file": pem, "tls-key-file": pem, "tls-auth-clients": "no"}
    )
    client = redis.Redis.from_url(f"rediss://127.0.0.1:{port}", ssl_ca_certs=pem, **NO_TIMEOUT)
    router = router_of(client)
    assert ping(router)
    assert_gives_up(router, server)


@pytest.mark.parametrize(
    ("password", "seconds"),
    [
        pytest.param("secret", 0.5, marks=pytest.mark.extended),
        pytest.param("secret", None, marks=pytest.mark.slow),
        pytest.param("", None, marks=pytest.mark.slow),
    ],
)
def test_a_frozen_sentinel_or_master(own_redis, password, seconds):
    master = own_redis()
    sentinel = own_redis({"requirepass": password} if password else {}, sentinel_of=master)
    with given(
        url=f"redis://{sentinel.SENTINEL_NAME}/0?client_name=port{sentinel.port}",
        client_class="django_redis.client.SentinelClient",
        connection_factory="django_redis.pool.SentinelConnectionFactory",
        sentinels=[("127.0.0.1", sentinel.port)],
        sentinel_kwargs={"password": password, **NO_TIMEOUT} if password else None,
        connection_pool_kwargs={"socket_timeout": seconds},
    ):
        router, theirs = Router("q", {"CACHE": "jobs"}), get_redis_connection("jobs")
    assert_gives_up(router, sentinel)
    assert_gives_up(router, master)
    [their_sentinel] = theirs.connection_pool.sentinel_manager.sentinels
    assert their_sentinel.connection_pool.make_connection().socket_timeout is None


@pytest.mark.slow
def test_a_frozen_cluster():
    services.need_program("redis-server")
    with ClusterSetup() as cluster:
        router = router_of(redis.RedisCluster.from_url(cluster.url(), **NO_TIMEOUT))
        assert ping(router)
        assert_gives_up(router, cluster.owner("q"))


def test_the_projects_client_is_unchanged(disposable_redis):
    theirs = redis.Redis.from_url(disposable_redis.url(), **NO_TIMEOUT)
    their_id, options = theirs.client_id(), dict(theirs.connection_pool.connection_kwargs)
    ours = router_of(theirs).client
    assert their_id != ours.client_id() == router_of(theirs).client.client_id()
    ours.connection_pool.disconnect()
    assert theirs.client_id() == their_id
    assert theirs.connection_pool.connection_kwargs == options


@pytest.mark.parametrize("timeout", [None, 60], ids=str)
def test_closing_the_cache_leaves_our_connections_open(disposable_redis, timeout):
    options = {"connection_pool_kwargs": {"socket_timeout": timeout}, "close_connection": True}
    with given(url=disposable_redis.url(), **options):
        ours = Router("q", {"CACHE": "jobs"}).client
        before = ours.client_id()
        caches["jobs"].close()
        assert ours.client_id() == before


def test_custom_classes_and_credentials_are_kept(own_redis):
    seen = []

    class Client(redis.Redis):
        def execute_command(self, *args, **options):
            seen.append(args[0])
            return super().execute_command(*args, **options)

    class Connection(redis.Connection):
        def _connect(self):
            seen.append(self.socket_timeout)
            return super()._connect()

    class Pool(redis.ConnectionPool):
        def __init__(self, port):
            login = {"credential_provider": UsernamePasswordCredentialProvider(password="secret")}
            super().__init__(Connection, host="127.0.0.1", port=port, **login, **NO_TIMEOUT)

    assert ping(router_of(Client(connection_pool=Pool(own_redis({"requirepass": "secret"}).port))))
    assert seen == ["PING", 5]


def test_fakeredis_shares_its_data_with_the_cache():
    options = {"connection_class": fakeredis.FakeRedisConnection, **NO_TIMEOUT}
    with given(url="redis://timeouts.invalid", connection_pool_kwargs=options):
        assert connect({"CACHE": "jobs"}) is get_redis_connection("jobs")
        assert is_fake(connect({"CACHE": "jobs"}))


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_process_has_its_own_connections(disposable_redis):
    client = unix_socket(disposable_redis).client
    parent = client.client_id()
    if not (child := os.fork()):
        try:
            os._exit(client.client_id() == parent)
        finally:
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0
    assert client.client_id() == parent
