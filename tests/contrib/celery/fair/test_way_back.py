"""Workers without make_fair(), and the vtrr_send_to_celery command."""

from datetime import UTC, datetime, timedelta

import pytest
from celery import Celery, chain
from django.core.management import CommandError

from tests.contrib.celery.fair.project import tasks
from tests.contrib.celery.fair.project.plan import PROJECT
from tests.contrib.celery.fair.project.tasks import add, work
from tests.contrib.celery.fair.site import outcome
from tests.management.manage import call, call_worker
from vtrr_django import tenant
from vtrr_django.domain.job import NewJob, Renewal

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]

EMPTY = '{"args": [], "kwargs": {}}'


def send_to_celery(site, *arguments):
    site.remove_make_fair()
    return call("vtrr_send_to_celery", *arguments)


def published_ids(site, name="main"):
    return [message.headers["id"] for message in site.published(name)]


def start_job(site):
    """Lease a job and record its start, as a worker does."""
    [job] = site.queue.lease()
    renewal = Renewal(job_id=job.id, token=job.token, runtime=0, delivery_count=1)
    assert site.queue.engine.renew([renewal], lease_seconds=600) == [True]
    return job


@pytest.mark.parametrize(
    ("broker", "store_name"),
    [("rabbitmq", "postgres"), pytest.param("redis", "redis", marks=pytest.mark.slow)],
)
def test_a_worker_without_make_fair_runs_held_messages_after_the_command(
    open_site, broker, store_name
):
    with open_site(store_name, broker) as site:
        site.start_worker("threads", fair=None)
        results = [
            chain(add.s(1, 2), add.s(3))(),
            tasks.send_mail.apply_async(["mail"], serializer="pickle", compression="gzip"),
            work.apply_async(["scheduled"], countdown=0.5),
        ]
        assert outcome(site.plain_app.send_task(add.name, (0, 0))) == 0
        assert [result.state for result in results] == ["PENDING"] * 3
        send_to_celery(site)
        assert list(map(outcome, results)) == [6, "mail", "scheduled"]


def test_vtrr_worker_postpones_held_messages(site):
    work.delay("a")
    options = {"settings": f"{PROJECT}.settings", "env": site.environment(fair=None)}
    with call_worker("--burst", "--queue", site.queue.name, **options) as worker:
        ended = worker.end()
    assert "vtrr_send_to_celery" in ended.out + ended.err
    [job] = site.jobs("scheduled")
    assert (job.delivery_count, job.timeouts) == (0, 0)


@pytest.mark.parametrize("store_name", ["sqlite", "redis"])
def test_it_publishes_the_message_that_celery_would_have_published(open_site, store_name, key):
    eta = datetime.now(UTC) + timedelta(days=1)
    common = {"task_id": "id", "priority": 3, "expires": eta + timedelta(days=1)}
    with open_site(store_name) as site:
        for options in ({}, {"eta": eta}):
            site.app.send_task(add.name, (1, 2), headers={"trace": 1}, **common, **options)
            assert "Sent 1 message " in send_to_celery(site)
            headers = {"trace": 1, "vtrr_tenant": key}
            site.plain_app.send_task(add.name, (1, 2), headers=headers, **common, **options)
            ours, celerys = site.published()
            assert (ours.body, ours.headers) == (celerys.body, celerys.headers)
            for name in ("correlation_id", "priority", "delivery_mode", "delivery_info"):
                assert ours.properties[name] == celerys.properties[name]
        assert site.jobs() == site.jobs("scheduled") == site.jobs("leased") == []


def test_it_only_sends_the_chosen_queue(site):
    add.delay(1, 2)
    mail = tasks.send_mail.delay("a")
    send_to_celery(site, "--queue", site.mail.name)
    assert (published_ids(site, "mail"), published_ids(site)) == ([mail.id], [])


@pytest.mark.parametrize("whole_queue", [False, True])
def test_paused_messages_stay_until_they_are_resumed(site, key, whole_queue):
    paused = {add.delay(1, 2).id, add.apply_async((1, 2), countdown=3600).id}
    with tenant("other"):
        other = {add.delay(1, 2).id}
    scope = [] if whole_queue else [key]
    site.queue.pause(*scope)
    with pytest.raises(CommandError, match=f"{2 + whole_queue} messages in queue"):
        send_to_celery(site)
    assert set(published_ids(site)) == (set() if whole_queue else other)
    site.queue.resume(*scope)
    send_to_celery(site)
    assert set(published_ids(site)) == (paused | other if whole_queue else paused)


def test_a_started_task_is_only_sent_if_it_is_requeued(site, capsys):
    result = add.delay(1, 2)
    job = start_job(site)
    with pytest.raises(CommandError, match="1 message in queue"):
        send_to_celery(site)
    site.expire_leases()
    send_to_celery(site)
    assert "1 job had started" in capsys.readouterr().err
    assert (site.outcomes(1), site.published()) == (["WorkerLostError"], [])
    site.queue.requeue(job.id)
    send_to_celery(site)
    assert published_ids(site) == [result.id]


def test_the_message_of_an_expired_lease_is_sent_without_a_worker_to_reclaim_it(site):
    result = add.delay(1, 2)
    site.queue.lease()
    site.store.advance(site.queue.name, 7200)
    send_to_celery(site)
    assert published_ids(site) == [result.id]


def test_other_jobs_are_never_published(site, key):
    site.queue.engine.enqueue([NewJob(id="1", task_name="t", payload=EMPTY, partition_key=key)], {})
    assert "Sent 0 messages" in send_to_celery(site)
    site.app.send_task(add.name, (1, 2))
    with pytest.raises(CommandError, match="not a Celery message"):
        send_to_celery(site)
    assert (len(site.jobs()), site.published()) == (2, [])


@pytest.mark.parametrize("options", [{}, {"countdown": 3600}], ids=["ready", "scheduled"])
def test_messages_stay_if_the_broker_is_down(site, tmp_path, options):
    add.apply_async((1, 2), **options)
    site.plain_app = site.new_app(broker_url=f"redis+socket://{tmp_path}/missing")
    with pytest.raises(CommandError, match="broker"):
        send_to_celery(site)
    assert len(site.jobs() + site.jobs("scheduled")) == 1


def test_it_needs_the_projects_celery_app(site):
    add.delay(1, 2)
    with Celery("default", broker="memory://"), pytest.raises(CommandError, match="No Celery app"):
        call("vtrr_send_to_celery")
    assert len(site.jobs()) == 1
