"""Messages that were sent to a Celery task before it was converted to ``@queue.task``."""

import uuid
from datetime import UTC, datetime, timedelta

import pytest
from celery import Celery
from celery.beat import ScheduleEntry, Scheduler

from vtrr_django.domain.payloads.payload import load_options
from vtrr_django.redact import arguments_for_people, visible_arguments
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

QUEUES = {"plain": {}, "optional": {}, "optional-polled": {"CELERY_QUEUE": None}}


@pytest.fixture(
    scope="module",
    params=[
        "sqlite-redis",
        pytest.param("redis-redis", marks=pytest.mark.slow),
        pytest.param("postgres-rabbitmq", marks=pytest.mark.slow),
    ],
)
def site(request, open_site):
    with open_site(*request.param.split("-"), QUEUES) as site:
        site.worker("-c", "1")
        yield site


@pytest.fixture
def send(site):
    """Send a message from an app that doesn't know the task, and wait until it is handled."""
    app = Celery("old", broker=site.plan.broker, set_as_current=False)
    app.conf.update(site.plan.celery)

    def send(task, *args, to="optional-polled", **options):
        message_id = options.setdefault("task_id", str(uuid.uuid4()))
        seen = sum(one == message_id for one, _ in site.journal.said("state"))
        app.send_task(site.tasks[task].name, args, queue=site.plan.name_of(to), **options)
        site.heard("state", message_id, count=seen + 1)
        return message_id

    with app:
        yield send


def finish(site, queue, message_id):
    """Wait for the warning that a message became a job, and return the job's result."""
    return site.end_of(queue, site.heard("converted", message_id)[0][1])


@pytest.mark.extended
@pytest.mark.parametrize(
    ("label", "args", "options"),
    [
        ("positional", ["positional"], {"to": "plain"}),
        ("keyword", [], {"kwargs": {"label": "keyword"}}),
        ("retried", ["retried"], {"retries": 2, "countdown": 0.05}),
    ],
)
def test_message_becomes_one_job(site, send, label, args, options):
    message_id = send("plain", *args, **options)
    assert finish(site, "plain", message_id) == "completed"
    send("plain", *args, task_id=message_id, **options)
    site.idle("plain")
    assert site.starts(label) == [(options.get("retries", 0), 0)]


@pytest.mark.extended
@pytest.mark.parametrize("options", [{}, {"kwargsrepr": "{'label': '***'}"}])
def test_a_job_only_shows_the_arguments_that_its_sender_has_not_hidden(site, send, options):
    label = f"password {len(options)}"
    message_id = send("plain", kwargs={"label": label}, **options)
    assert (finish(site, "plain", message_id), site.starts(label)) == ("completed", [(0, 0)])
    job = site.queue("plain").find(site.heard("converted", message_id)[0][1])
    for show in (arguments_for_people, visible_arguments):
        assert (label in str(show(job.task_name, job.payload))) == (not options)


def test_wrong_arguments_become_a_failed_job(site, send):
    assert finish(site, "plain", send("plain", kwargs={"removed": 1})) == "TypeError"


@pytest.mark.parametrize("options", [{"ignore_result": True}, {"to": "optional"}])
def test_message_without_arguments(site, send, options):
    assert finish(site, "optional", send("optional", **options)) == "completed"


@pytest.mark.parametrize(
    "options", [{"ignore_result": True}, {"kwargs": {"is_start": True}}, {"parent_id": "trigger"}]
)
def test_the_triggers_of_vtrr_queue_do_not_become_jobs(site, send, options):
    before = site.journal.said("converted")
    send("optional", to="optional", **options)
    assert site.journal.said("converted") == before


@pytest.mark.parametrize("args", [[], ["periodic"]])
def test_beat_entry(site, args):
    entry = ScheduleEntry("old", site.tasks["optional"].name, schedule=60, args=args, app=site.app)
    result = Scheduler(site.app, lazy=True).apply_async(entry, advance=False)
    assert finish(site, "optional", result.id) == "completed"


@pytest.mark.parametrize("queue", ["plain", "optional-polled"])
def test_arguments_that_cannot_be_stored_run_outside_the_queue(site, send, queue):
    send(queue, queue, ["retry", 0], ["type", b"bytes"])
    assert site.heard("type", queue) == [(queue, "bytes")]


@pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning")
def test_a_converted_message_keeps_its_types_and_its_expiry(site, send):
    queue, expires = site.queue("optional-polled"), datetime.now(UTC) + timedelta(days=1)
    send("optional-polled", "typed", ["type", uuid.uuid4()], expires=expires)
    [job] = queue.jobs("ready").jobs
    assert datetime.fromisoformat(load_options(job.payload)["expires"]) == expires
    assert run_jobs(queue).succeeded == 1
    assert site.starts("typed") == [(0, 0)]
    assert site.heard("type", "typed") == [("typed", "UUID")]


def test_chain_continues_with_the_result(site, send):
    send("optional", "chained", chain=[site.app.signature(site.tasks["plain"].name)])
    site.heard("end", "result of chained")


@pytest.mark.extended
@pytest.mark.parametrize("broker_is_down", [False, True])
def test_message_survives_an_outage(site, send, broker_is_down):
    site.end_of("plain", site.enqueue("plain", "outage", ["fail next enqueue", broker_is_down]))
    label = f"survivor {broker_is_down}"
    message_id = send("plain", label)
    has_record = site.queue("plain").config.reliable_enqueue  # Then it is not sent again.
    if has_record or not broker_is_down:
        assert finish(site, "plain", message_id) == "completed"
    assert site.starts(label) == [(0, 0)]
