"""The project has set no timeouts for its broker, which stops answering while uploads arrive."""

import pytest

from tests import services
from tests.outages.sqs import mock_sqs
from tests.outages.test_broker import finish_uploads
from tests.own_rabbitmq import own_rabbitmq
from tests.redis_setups import send
from tests.relay import Relay

pytestmark = [pytest.mark.oldest_celery, pytest.mark.stores("sqlite")]

HUNG = "The Celery broker did not answer in time"

UPLOAD = """
import os, threading
queue = get_queue("uploads")

def upload(**options):
    return TASKS["uploads"].enqueue("pass", 0, partition_key="a", **options)
"""


@pytest.fixture
def site(make_site, monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    return make_site("celery", uploads={"MAX_CONCURRENCY": 100})


@pytest.fixture
def broker(site, own_redis):
    server = own_redis()
    site.settings["CELERY_BROKER_URL"] = server.url()
    return server


@pytest.fixture(params=[False, pytest.param(True, marks=pytest.mark.slow)], ids=["", "predefined"])
def sqs(request, site):
    services.need_installed("boto3")
    with mock_sqs("uploads") as server:
        options = {"region": "us-east-1", "is_secure": False}
        if request.param:
            options["predefined_queues"] = {"uploads": {"url": server.queue_url}}
        site.settings["CELERY_BROKER_URL"] = server.broker_url
        site.settings["CELERY_BROKER_TRANSPORT_OPTIONS"] = options
        yield server


def start(site, before="upload(); upload()", during="upload(); upload(delay=30); upload()"):
    site.start_code(
        f"{UPLOAD}\n{before}\nsay('idle'); wait(None)\n{during}\n"
        "say('answered'); threading.Event().wait()"
    )
    site.until(lambda: site.journal.said("idle"))


def finish(site):
    finish_uploads(site)
    site.until(lambda: HUNG in site.log())
    assert site.log().count(HUNG) == 1


@pytest.mark.parametrize("before", ["", pytest.param("upload(); upload()", marks=pytest.mark.slow)])
def test_redis(site, broker, before):
    start(site, before)
    broker.freeze()
    finish(site)


@pytest.mark.slow
def test_redis_that_only_answers_reads(site, broker):
    start(site)
    send(broker, "CLIENT", "PAUSE", 120_000, "WRITE")
    finish(site)


@pytest.mark.slow
def test_more_threads_than_connections(site, broker):
    site.settings["CELERY_BROKER_POOL_LIMIT"] = 1
    start(site, "", "from tests.races.threads import together; together(*[upload] * 30)")
    broker.freeze()
    finish(site)


@pytest.mark.slow
def test_a_sentinel_with_a_password(site, broker, own_redis):
    sentinel = own_redis({"requirepass": "secret"}, sentinel_of=broker)
    site.settings["CELERY_BROKER_URL"] = f"sentinel://127.0.0.1:{sentinel.port}"
    site.settings["CELERY_BROKER_TRANSPORT_OPTIONS"] = {
        "master_name": sentinel.SENTINEL_NAME,
        "sentinel_kwargs": {"password": "secret"},
    }
    site.shell(f"{UPLOAD}upload()")
    assert send(broker, "LLEN", "uploads") == 1
    start(site, "")
    sentinel.freeze()
    finish(site)


@pytest.mark.slow
def test_a_forced_stop(site, broker):
    start(site, "upload(); [job] = queue.lease()", "queue.dispatcher.kill(job.id)")
    broker.freeze()
    finish_uploads(site)
    site.until(lambda: "Could not send the forced stop" in site.log())


@pytest.mark.slow
def test_triggers_do_not_wait_for_the_result_backend(site, broker, own_redis):
    backend = own_redis()
    site.settings["CELERY_RESULT_BACKEND"] = backend.url()
    backend.freeze()
    site.shell(f"{UPLOAD}upload(); upload(); upload(delay=30)")
    assert send(broker, "LLEN", "uploads") == 3


@pytest.mark.slow
@pytest.mark.service("rabbitmq")
@pytest.mark.parametrize("case", ["pool", "no pool", "gevent"])
def test_rabbitmq(site, case):
    services.need_installed("gevent")
    with Relay.to_service("rabbitmq") as relay:
        site.settings["CELERY_BROKER_URL"] = relay.environment["VTRR_TEST_RABBITMQ"].replace(
            "rabbitmq://", "amqp://"
        )
        site.settings["CELERY_BROKER_POOL_LIMIT"] = 0 if case == "no pool" else 10
        patch = "from gevent import monkey; monkey.patch_socket()" if case == "gevent" else ""
        # This only connects, so the test leaves no queue on the shared server.
        connect = "from vtrr_django.contrib.celery import broker\n"
        start(site, f"{patch}\n{connect}with broker.acquire_producer(app) as one: one.channel")
        with relay.down():
            finish(site)


@pytest.mark.slow
def test_a_rabbitmq_alarm_delays_one_of_ten_enqueues(site, tmp_path):
    code = """
upload()  # A connection is only blocked after its first message.
for _ in range(10):
    upload()
    for thread in threading.enumerate():
        if thread.name.startswith("vtrr-triggers"):
            thread.join()
say("answered")
"""
    with own_rabbitmq(tmp_path, "vm_memory_high_watermark.absolute = 1") as url:
        site.settings["CELERY_BROKER_URL"] = url
        site.settings["CELERY_BROKER_TRANSPORT_OPTIONS"] = {"read_timeout": 1.1}
        assert site.shell(UPLOAD + code).count(HUNG) == 1


@pytest.mark.slow
def test_sqs(site, sqs):
    start(site)
    sqs.is_frozen = True
    finish(site)


def test_enqueues_share_an_sqs_client(site, sqs):
    code = """
import boto3
from unittest import mock

with mock.patch.object(
    boto3.Session, "client", autospec=True, side_effect=boto3.Session.client
) as create:
    for _ in range(5):
        upload()
print("clients:", create.call_count)
with app.connection_for_write() as connection:
    print("the app's timeout:", connection.default_channel.sqs("uploads").meta.config.read_timeout)
"""
    output = site.shell(UPLOAD + code)
    assert "clients: 1\n" in output
    assert "the app's timeout: 60\n" in output
    assert sqs.actions.count("SendMessage") == 5
