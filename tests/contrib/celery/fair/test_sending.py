"""What a sender stores, and what it still publishes. These tests have no worker."""

import asyncio
import json
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from celery import chain, chord, group, signals
from django.db import transaction
from django.test import TestCase
from kombu import Exchange, Queue, binding
from kombu.exceptions import EncodeError, OperationalError

from tests.contrib.celery.fair.project import tasks
from tests.contrib.celery.fair.project.tasks import add, total
from tests.errors import invalid
from tests.races.faults import RedisServer
from vtrr_django import StoreUnavailable, tenant
from vtrr_django.contrib.celery import make_fair

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")


def arguments(job):
    payload = json.loads(job.payload)
    return payload["args"], payload["kwargs"]


def with_connection(app):
    with app.connection_for_write() as connection:
        add.apply_async((1, 2), connection=connection)


def with_producer(app):
    with app.producer_or_acquire() as producer:
        add.apply_async((1, 2), producer=producer)


async def in_event_loop():
    add.delay(1, 2)


WAYS_TO_SEND = {
    "delay": lambda app: add.delay(1, 2),
    "apply_async": lambda app: add.apply_async(args=(1, 2)),
    "send_task": lambda app: app.send_task(add.name, args=(1, 2)),
    "connection": with_connection,
    "producer": with_producer,
    "signature": lambda app: add.s(2).delay(1),
    "signature by name": lambda app: app.signature(add.name, (1, 2)).delay(),
    "chain": lambda app: chain(add.s(1, 2), add.s(3)).delay(),
    "group": lambda app: group([add.s(1, 2)]).delay(),
    "chord": lambda app: chord([add.s(1, 2)], total.s()).delay(),
    "async function": lambda app: asyncio.run(in_event_loop()),
}


@pytest.mark.parametrize("way", WAYS_TO_SEND)
def test_each_way_to_send_stores_a_job_and_publishes_nothing(site, key, way):
    WAYS_TO_SEND[way](site.app)
    [job] = site.jobs()
    assert (job.task_name, job.partition_key, arguments(job)) == (add.name, key, ([1, 2], {}))
    assert site.published() == []


def test_send_task_accepts_positional_options(site):
    eta = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    result = site.app.send_task("resize", [7], {"width": 80}, None, eta, "my-id")
    [job] = site.jobs("scheduled")
    assert (result.id, job.ready_at, arguments(job)) == ("my-id", eta, ([7], {"width": 80}))


@pytest.mark.parametrize("zone", ["America/Chicago", "Asia/Tokyo"])
@pytest.mark.parametrize("use_tz", [False, True])
@pytest.mark.parametrize("form", [lambda eta: eta, datetime.isoformat], ids=["datetime", "text"])
def test_a_naive_eta_is_in_the_time_zone_without_use_tz(site, settings, zone, use_tz, form):
    settings.USE_TZ, settings.TIME_ZONE = use_tz, zone
    eta = datetime(2100, 1, 1, 12, tzinfo=UTC if use_tz else ZoneInfo(zone))
    add.apply_async((1, 2), eta=form(eta.replace(tzinfo=None)))
    [job] = site.jobs("scheduled")
    assert job.ready_at == eta


def test_delay_on_commit_waits_for_the_commit_and_keeps_its_tenant(site):
    with transaction.atomic():
        with tenant("a"):
            add.delay_on_commit(1, 2)
        with tenant("b"):
            add.apply_async_on_commit((1, 2))
        with tenant(None):
            add.delay_on_commit(1, 2)
        assert site.queue.jobs().jobs == []
    assert [job.partition_key for job in site.queue.jobs().jobs] == ["", "a", "b"]


def test_the_same_task_id_can_be_sent_twice(site):
    for _ in range(2):
        add.apply_async((1, 2), task_id="same")
    assert len(site.jobs()) == 2


def test_publishing_signals_are_sent_and_can_set_the_tenant(site, key):
    sent = []

    def before(headers, **kwargs):
        headers["vtrr_tenant"] = key

    def after(sender, **kwargs):
        sent.append((sender, len(site.jobs())))

    signals.before_task_publish.connect(before)
    signals.after_task_publish.connect(after)
    try:
        with tenant(None):
            add.delay(1, 2)
    finally:
        signals.before_task_publish.disconnect(before)
        signals.after_task_publish.disconnect(after)
    assert sent == [(add.name, 1)]
    assert site.jobs()[0].partition_key == key


def test_eager_mode_runs_the_task_and_stores_nothing(site):
    site.app.conf.task_always_eager = True
    assert tasks.work.delay("a", ["retry"]).get() == "a"
    assert site.labels() == ["a", "a"]
    assert site.jobs() == site.published() == []


def test_arguments_that_cannot_be_serialized_raise_celerys_error(site):
    with pytest.raises(EncodeError):
        add.delay(object(), 1)
    assert site.jobs() == site.published() == []


class TestRouting:
    def test_task_routes(self, site):
        tasks.send_mail.delay("a")
        assert (len(site.jobs()), len(site.jobs(queue=site.mail))) == (0, 1)

    def test_another_celery_queue_uses_the_broker_with_the_tenant_in_a_header(self, site, key):
        add.apply_async((1, 2), queue=site.plan.celery_queue("plain"), headers={"trace": 1})
        [message] = site.published("plain")
        assert (message.headers["vtrr_tenant"], message.headers["trace"]) == (key, 1)
        assert message.decode()[0] == [1, 2]
        assert site.jobs() == site.jobs(queue=site.mail) == []

    @pytest.mark.parametrize(
        ("routing_key", "held", "mail", "plain"),
        [
            ("mail", 1, 0, 0),
            ("mail.eu.urgent", 1, 0, 0),
            ("mailing.plain", 0, 0, 1),
            ("mail.plain", 0, 1, 1),  # It is for both queues.
        ],
    )
    def test_a_topic_exchange(self, site, routing_key, held, mail, plain):
        assert site.published("mail") == site.published("plain") == []  # This binds the queues.
        exchange = Exchange(f"{site.plan.run}.topic", type="topic")
        add.apply_async((1, 2), exchange=exchange, routing_key=routing_key)
        found = site.jobs(queue=site.mail), site.published("mail"), site.published("plain")
        assert tuple(map(len, found)) == (held, mail, plain)

    def test_a_queue_with_several_bindings(self, site):
        exchange = Exchange(f"{site.plan.run}.direct")
        bindings = [binding(exchange, routing_key=name) for name in ("images", "videos")]
        app = site.new_app(task_queues=[Queue(site.plan.celery_queue("main"), bindings=bindings)])
        make_fair(app, queues=site.plan.mapping)
        for name in ("videos", "sounds"):
            app.send_task(name, exchange=exchange.name, routing_key=name)
        assert [job.task_name for job in site.jobs()] == ["videos"]

    @pytest.mark.parametrize("name", ["celery.chord_unlock", "celery.backend_cleanup"])
    def test_celerys_own_maintenance_uses_the_broker(self, site, name):
        site.app.send_task(name)
        assert (len(site.jobs()), len(site.published())) == (0, 1)


class TestTenant:
    @pytest.mark.parametrize(
        ("current", "header", "returned", "expected"),
        [
            ("current", "header", "returned", "header"),
            ("current", None, "returned", "current"),
            (None, None, 42, "42"),
            (None, None, None, ""),
        ],
    )
    def test_precedence(self, site, current, header, returned, expected):
        make_fair(site.app, queues=site.plan.mapping, tenant=lambda *call: returned)
        with tenant(current):
            add.apply_async((1, 2), headers={"vtrr_tenant": header})
        assert [job.partition_key for job in site.queue.jobs().jobs] == [expected]

    def test_the_function_gets_the_call(self, site):
        calls = []
        make_fair(site.app, queues=site.plan.mapping, tenant=lambda *call: calls.append(call))
        with tenant(None):
            add.delay(1, y=2)
            site.app.send_task("resize")
        assert calls == [(add.name, (1,), {"y": 2}), ("resize", (), {})]

    def test_an_invalid_key_sends_nothing(self, site):
        make_fair(site.app, queues=site.plan.mapping, tenant=lambda *call: object())
        with tenant(None), invalid("tenant"):
            add.delay(1, 2)
        assert site.queue.jobs().jobs == site.published() == []

    def test_the_shares_setting_applies(self, open_site, key):
        with open_site(SHARES={key: 3}) as site:
            add.delay(1, 2)
            assert site.queue.partitions(key)[0].share == 3


class TestTransactions:
    @pytest.mark.parametrize(
        ("store_name", "kept"), [("postgres", 1), ("mariadb", 1), ("redis", 1), ("sqlite", 0)]
    )
    def test_a_rollback_keeps_the_message_except_on_sqlite(self, open_site, store_name, kept):
        with open_site(store_name) as site:
            with suppress(KeyError), transaction.atomic(site.store.history_alias):
                add.delay(1, 2)
                raise KeyError
            assert (len(site.jobs()), site.published()) == (kept, [])

    @pytest.mark.parametrize("store_name", ["postgres", "mariadb"])
    def test_only_a_transaction_that_has_locked_the_tenant_is_joined(
        self, open_site, store_name, key
    ):
        with open_site(store_name, SHARES={key: 2}) as site:
            with transaction.atomic(store_name):
                site.queue.set_partition(key, limit=3)
                add.delay("joined", "")
            with suppress(KeyError), transaction.atomic(store_name):
                add.delay("apart", "")
                raise KeyError
            assert [arguments(job)[0][0] for job in site.jobs()] == ["joined", "apart"]

    def test_a_retry_in_a_sqlite_transaction_uses_the_broker(self, site, key):
        with transaction.atomic():
            add.apply_async((1, 2), retries=1)
        [message] = site.published()
        assert (message.headers["vtrr_tenant"], site.jobs()) == (key, [])

    def test_a_test_case_rolls_its_messages_back(self, open_site):
        class Case(TestCase):
            databases = {"postgres"}

            def runTest(self):  # noqa: N802 - unittest's name
                add.delay(1, 2)
                assert len(site.jobs()) == 1

        with open_site("postgres") as site:
            Case.setUpClass()
            try:
                Case().debug()
            finally:
                Case.tearDownClass()
                Case.doClassCleanups()
            assert site.jobs() == []


class TestMessagesThatCannotBeStored:
    def test_an_oversized_message_uses_the_broker(self, open_site, key, caplog):
        with open_site(MAX_PAYLOAD_BYTES=10_000) as site:
            add.delay("small", "")
            result = add.delay("x" * 10_000, "")
            [message] = site.published()
            assert (message.headers["id"], message.headers["vtrr_tenant"]) == (result.id, key)
            assert len(site.jobs()) == 1
        [record] = [record for record in caplog.records if result.id in record.getMessage()]
        assert record.levelname == "WARNING"
        assert "MAX_PAYLOAD_BYTES" in record.getMessage()

    def test_arguments_that_a_job_cannot_have_do_not_prevent_storing(self, site):
        values = ["\0", float("nan"), "x" * 20_000, {1}, 7]
        tasks.describe.apply_async(values, {"\0": 1}, serializer="pickle")
        [job] = site.jobs()
        assert arguments(job) == (["<str>", "<float>", "<str>", "<set>", 7], {"\\x00": 1})

    @pytest.mark.extended
    @pytest.mark.parametrize("store_name", ["redis", "postgres"])
    def test_sending_raises_kombus_error_while_the_store_is_down(
        self, open_site, own_redis, store_name
    ):
        server = own_redis({"appendonly": "yes"}) if store_name == "redis" else None
        with open_site(store_name, **({"URL": server.url()} if server else {})) as site:
            add.delay("before", "")
            with outage(site, server), pytest.raises(OperationalError):
                add.delay("during", "")
            add.delay("after", "")
            assert [arguments(job)[0][0] for job in site.jobs()] == ["before", "after"]
            assert site.published() == []

    def test_a_lost_reply_does_not_store_the_message_twice(self, site, monkeypatch):
        enqueue = site.queue.engine.enqueue

        def lose_reply(*args, **kwargs):
            monkeypatch.undo()
            enqueue(*args, **kwargs)
            raise StoreUnavailable("The connection was closed.")

        monkeypatch.setattr(site.queue.engine, "enqueue", lose_reply)
        add.delay(1, 2)
        assert len(site.jobs()) == 1


def outage(site, redis_server):
    return (RedisServer(redis_server) if redis_server else site.store.server()).away()
