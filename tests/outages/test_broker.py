"""The broker is on a server of its own, and stops answering while uploads arrive."""

import pytest

from tests.relay import Relay

pytestmark = [pytest.mark.oldest_celery, pytest.mark.stores("sqlite")]

TIMEOUTS = {"socket_timeout": 1, "socket_connect_timeout": 1}

WEB_PROCESS = """
import threading, redis

def count(error, *args):
    if "127.0.0.1" in args[0]:  # This one replaces the parser's.
        say("timeout", threading.current_thread() is threading.main_thread())
    Exception.__init__(error, *args)

redis.TimeoutError.__init__ = count
for label in range({earlier}):
    TASKS["uploads"].enqueue("pass", label, partition_key="a")
say("idle")
wait(None)
for label in range(3):
    TASKS["uploads"].enqueue("pass", label, partition_key="a", delay={delay})
say("answered")
threading.Event().wait()
"""


@pytest.fixture
def site(make_site):
    site = make_site("celery")
    site.settings["CELERY_BROKER_TRANSPORT_OPTIONS"] = TIMEOUTS
    return site


@pytest.fixture
def broker(site, own_redis):
    server = own_redis()
    with Relay("127.0.0.1", server.port) as relay, server.client() as relay.client:
        site.settings["CELERY_BROKER_URL"] = f"redis://127.0.0.1:{relay.port}/0"
        yield relay


def start_uploads(site, *, earlier, delay=0):
    site.start_code(WEB_PROCESS.format(earlier=earlier, delay=delay))
    site.until(lambda: site.journal.said("idle"))


def finish_uploads(site):
    (site.folder / "go").touch()
    site.until(lambda: site.journal.said("answered"))


@pytest.mark.parametrize(("earlier", "delay"), [(0, 0), (2, 0), (2, 30)])
def test_a_request_waits_for_one_timeout(site, broker, earlier, delay):
    start_uploads(site, earlier=earlier, delay=delay)
    with broker.down():
        finish_uploads(site)
    assert site.journal.first_words("timeout").count(True) == 1
    depth = site.queue.depth()
    assert depth.ready + depth.scheduled == earlier + 3
    assert site.log().count("The Celery broker did not answer in time") == 1


def test_triggers_are_still_sent_if_only_idle_connections_were_dropped(site, broker):
    start_uploads(site, earlier=2)
    broker.client.delete("uploads")
    broker.silence()
    finish_uploads(site)
    site.until(lambda: broker.client.llen("uploads") >= 3)
