"""No error, log or traceback repeats part of a password, however an address is configured."""

import socket
import string
import traceback
from contextlib import closing
from urllib.parse import quote
from uuid import uuid4

import celery
import pytest
import redis
from django.core import checks

from tests.api.server import closed_port
from tests.engines.redis.test_client import DJANGO, DJANGO_REDIS, LOCMEM
from vtrr_django import StoreUnavailable, VTRRError, conf, get_queue
from vtrr_django.client import RemoteQueue
from vtrr_django.contrib.celery.addresses import check_addresses
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.health import check_health

pytestmark = pytest.mark.django_db(transaction=True)

START, END = "qzxj", "wvkq"
DIGITS = "00007"  # A parser takes a password that starts like this for port 7.
SPECIAL = [*string.punctuation, " ", "\N{FULLWIDTH NUMBER SIGN}", "://", "@/", f"&{END}=", "?a="]
PASSWORDS = [
    template.format(character)
    for character in SPECIAL
    for template in (f"{START}{{}}", f"{START}{{}}{END}", f"{DIGITS}{{}}{END}")
] + [f"{START}[{END}]"]


@pytest.fixture
def port(monkeypatch):
    """A closed port. A lookup of any other address fails the test, instead of being made."""
    resolve, others = socket.getaddrinfo, []
    with closed_port() as closed:

        def getaddrinfo(host, port, *args, **kwargs):
            if (host, port) == ("127.0.0.1", closed):
                return resolve(host, port, *args, **kwargs)
            others.append((host, port))
            raise socket.gaierror(socket.EAI_NONAME, "Unknown host")

        monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
        yield closed
    assert others == []


def assert_hidden(text):
    assert START not in text
    assert END not in text


def traceback_of(function):
    with pytest.raises(VTRRError) as caught:
        function()
    return "".join(traceback.format_exception(caught.value))


def enqueue(name="q"):
    """Enqueue a job and count it. If Redis is down, the first only logs, and the second raises."""
    ids = get_queue(name).put_all([{"task": "t", "partition_key": "acme"}])
    get_queue(name).depth()
    return ids


def failures():
    """Return what the system checks, an enqueue and the health check report."""
    messages = checks.run_checks(tags=["vtrr"], include_deployment_checks=True)
    assert {"vtrr.E012", "vtrr.W014"} & {message.id for message in messages}
    return f"{list(map(str, messages))} {traceback_of(enqueue)} {check_health().as_dict()}"


def use_url(settings, url):
    settings.VTRR = {"QUEUES": {"q": {"ENGINE": "redis", "URL": url}}}


def use_cache(settings, location, backend=DJANGO_REDIS, **options):
    cache = {"BACKEND": backend, "LOCATION": location, "OPTIONS": options}
    settings.CACHES = {"default": {"BACKEND": LOCMEM}, "jobs": cache}
    settings.VTRR = {"QUEUES": {"q": {"ENGINE": "redis", "CACHE": "jobs"}}}


def use_sentinel(settings, location, sentinels, **options):
    use_cache(
        settings,
        location,
        CLIENT_CLASS="django_redis.client.SentinelClient",
        CONNECTION_FACTORY="django_redis.pool.SentinelConnectionFactory",
        SENTINELS=sentinels,
        **options,
    )


SETTINGS = {
    "URL": use_url,
    "django-redis": use_cache,
    "RedisCache": lambda settings, url: use_cache(settings, url, DJANGO),
    "list": lambda settings, url: use_cache(settings, [url, url]),
}

# -- Redis -------------------------------------------------------------------------


@pytest.mark.extended
@pytest.mark.parametrize("setting", SETTINGS)
@pytest.mark.parametrize(
    "address",
    [
        "redis://:{password}@127.0.0.1:{port}/0",
        "redis://127.0.0.1:{port}/0?password={password}",
        "unix://:{password}@{folder}/absent.sock",
        ":{password}@127.0.0.1:{port}",
    ],
)
def test_special_characters(settings, caplog, port, tmp_path, setting, address):
    for password in PASSWORDS:
        SETTINGS[setting](settings, address.format(password=password, port=port, folder=tmp_path))
        assert_hidden(failures() + caplog.text)


@pytest.mark.parametrize("setting", SETTINGS)
@pytest.mark.parametrize(
    "address",
    [
        f"redis://user:{START}",
        f"redis://127.0.0.1,password={START}",
        f"redis://127.0.0.1:{{port}}?password={START}&db={END}",
        f"unix://{{folder}}/absent.sock&password={START}",
    ],
)
def test_a_misplaced_password(settings, port, tmp_path, setting, address):
    SETTINGS[setting](settings, address.format(port=port, folder=tmp_path))
    assert_hidden(failures())


@pytest.mark.parametrize("setting", SETTINGS)
@pytest.mark.redis_py_versions
def test_unusual_addresses_that_are_valid(settings, own_redis, setting):
    password = f"{START}@:!$*+={END}"
    server = own_redis({"requirepass": password})
    (link := server.folder / "redis@1.sock").symlink_to(server.socket)
    for url in (
        f"redis://:{password}@127.0.0.1:{server.port}/1",
        f"redis://127.0.0.1:{server.port}?password={quote(password, '@')}&client_name=web@1",
        f"unix://:{password}@{link}?db=2",
        f"unix://{link}?password={quote(password)}",
    ):
        SETTINGS[setting](settings, url)
        [job_id] = enqueue()
        assert get_queue("q").find(job_id).status == "waiting"
        assert_hidden(get_queue("q").engine.store_id)


def test_another_caches_address_does_not_break_the_checks(settings, port):
    use_cache(settings, f"redis://:{START}#@127.0.0.1:{port}/0")
    use_url(settings, f"redis://127.0.0.1:{port}/1")
    assert_hidden(failures())


@pytest.mark.redis_py_versions
def test_a_cluster_client(settings, port):
    factory = "tests.engines.redis.test_cluster.ClusterFactory"
    for password in (START, f"{START}#", f"{DIGITS}?{END}"):
        use_cache(settings, f"redis://:{password}@127.0.0.1:{port}", CONNECTION_FACTORY=factory)
        assert_hidden(failures())


@pytest.mark.redis_py_versions
def test_an_unavailable_sentinel(settings, port):
    options = {"PASSWORD": START, "SENTINEL_KWARGS": {"password": f"{START},{END}", "retry": None}}
    use_sentinel(settings, "redis://jobs/0", [("127.0.0.1", port)], **options)
    assert_hidden(text := failures())
    assert str(port) in text


@pytest.mark.redis_py_versions
def test_a_listener_whose_sentinel_stops(settings, own_redis):
    server = own_redis()
    sentinel = own_redis({"requirepass": START}, sentinel_of=server)
    options = {"SENTINEL_KWARGS": {"password": START, "retry": None}}
    address = ("127.0.0.1", sentinel.port)
    use_sentinel(settings, f"redis://{sentinel.SENTINEL_NAME}/0", [address], **options)
    commands = Commands("q", get_queue("q").config)
    with closing(commands.subscribe({"channel": "q"})) as listener:
        sentinel.kill()
        server.kill()
        with pytest.raises(redis.ConnectionError) as caught:
            listener.read()
    assert_hidden("".join(traceback.format_exception(caught.value)))


def test_a_malformed_sentinel(settings, port):
    use_sentinel(settings, f"redis://:{START}@{END}/@jobs/0", [("127.0.0.1", port)])
    assert_hidden(failures())
    use_sentinel(settings, "redis://jobs/0", [(f":{START}@127.0.0.1", port)])
    assert_hidden(failures())


@pytest.fixture
def without_auth(own_redis):
    """The URL of a server that repeats the password, because it doesn't know the command."""
    server = own_redis({"rename-command AUTH": '""', "rename-command HELLO": '""'})
    return server.url(password=START)


@pytest.mark.redis_py_versions
def test_a_server_that_repeats_the_password(settings, without_auth):
    use_url(settings, without_auth)
    assert_hidden(text := failures())
    assert StoreUnavailable.__name__ in text
    assert "unknown command" in text


# -- settings ----------------------------------------------------------------------

URL = f"redis://:{START}@redis.example:6379/0"


@pytest.mark.parametrize(
    "value",
    [
        ({"SECRET": START},),
        {"QUEUES": [{"URL": URL}]},
        {"QUEUES": {"q": URL}},
        {"QUEUES": {"q": {"URL": (URL,)}}},
        {"QUEUES": {"q": {"URL": ("redis.example", 6379, START)}}},
        {"QUEUES": {"q": {"CACHE": {"OPTIONS": {"PASSWORD": START}}}}},
        *({"QUEUES": {"q": {key: URL}}} for key in ("CACHE", "ENGINE", "DATABASE", "CELERY_QUEUE")),
        {"QUEUES": {"q": {"NOTIFY": URL}}},
    ],
)
def test_a_misplaced_setting(value):
    assert_hidden(traceback_of(lambda: conf.parse(value)))


# -- Celery ------------------------------------------------------------------------


@pytest.fixture
def use_broker(settings, monkeypatch):
    """A function that loads a Celery app, and returns the name of a queue that uses it."""
    name = uuid4().hex  # A queue doesn't log its errors again for a while.
    settings.VTRR = {"QUEUES": {name: {"CELERY_QUEUE": "triggers"}}}

    def use(**options):
        app = celery.Celery(set_as_current=False, **options)
        monkeypatch.setattr("celery._state._tls.current_app", app)
        get_queue(name).task(name=f"{name}.task")(lambda self: None)
        return name

    return use


@pytest.mark.parametrize("scheme", ["redis://", "amqp://user", "sqs://key", ""])
@pytest.mark.parametrize("password", [f"{START}#", f"{DIGITS}/{END}", f"{DIGITS};{END}"])
def test_a_malformed_broker(use_broker, caplog, port, scheme, password):
    name = use_broker(broker=f"{scheme}:{password}@127.0.0.1:{port}/0")
    [error] = [one for one in checks.run_checks(tags=["vtrr"]) if one.id == "vtrr.E015"]
    [job_id] = enqueue(name)
    assert get_queue(name).find(job_id).status == "waiting"
    assert "malformed" in caplog.text
    assert_hidden(f"{error} {caplog.text}")


def test_a_malformed_result_backend(use_broker, caplog, port):
    enqueue(use_broker(broker="memory://", backend=f"redis://:{START}#@127.0.0.1:{port}/0"))
    assert "result backend" in caplog.text
    assert_hidden(caplog.text)


def test_a_broker_that_repeats_the_password(use_broker, caplog, without_auth):
    enqueue(use_broker(broker=without_auth))
    assert "unknown command" in caplog.text
    assert_hidden(caplog.text)


@pytest.mark.parametrize(
    "broker",
    [
        None,
        "amqp://user:p%23ss@rabbit.example/team@production",
        "sentinel://:p@ss@one.example:26379;sentinel://:p@ss@two.example:26379",
        ["redis://:pass@one.example", "redis://:pass@two.example"],
        "redis+socket:///run/redis@1.sock?virtual_host=2",
        "sqla+postgresql://user:p/ss@database.example/celery",
    ],
)
def test_unusual_brokers_that_are_valid(broker):
    assert check_addresses(celery.Celery(broker=broker, set_as_current=False)) is None


# -- the HTTP client ---------------------------------------------------------------


@pytest.mark.parametrize("scheme", ["https://", ""])
def test_a_base_url(scheme):
    for password in [*PASSWORDS, START]:
        url = f"{scheme}vtrr:{password}@jobs.example"
        assert_hidden(traceback_of(lambda url=url: RemoteQueue(base_url=url)))


def test_a_secret_in_place_of_the_base_url():
    assert_hidden(traceback_of(lambda: RemoteQueue(base_url=START)))
