"""What every way to enqueue does with each option and setting."""

import time
import uuid
from contextlib import suppress
from datetime import UTC, datetime

import httpx
import pytest
from celery import Celery
from django.db import transaction

from tests.api.signing import SECRET
from tests.backend.conftest import connect  # noqa: F401 - a fixture
from tests.backend.tasks import FAIR
from tests.errors import invalid
from tests.runners import entry_points, support
from tests.runners.project.jobs import request_id, using_value
from vtrr_django import QuotaExceeded, ValidationError, get_queue, signals, tenant
from vtrr_django.domain.job.locks import stored_lock
from vtrr_django.tasks.job_options import JOB_OPTIONS
from vtrr_django.testing import run_jobs

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning"),
]
supported, unsupported, exempt = pytest.mark.supported, pytest.mark.unsupported, pytest.mark.exempt

VALUES = {
    "partition_key": "globex",
    "weight": 3,
    "priority": 5,
    "id": "job-1",
    "msg_id": "invoice/1",
    "parent_id": "job-0",
    "delay": 3600,
    "scheduled_at": datetime(2100, 1, 1, tzinfo=UTC),
    "expires": 0.01,
    "unique": "until_finished",
    "unique_on": ["pk"],
    "debounce": 3600,
    "lock": "{document}",
    "lock_limit": 2,
    "ordered": True,
}


def each_option(marker, *names):
    return pytest.mark.parametrize("option", [pytest.param(n, marks=marker(n)) for n in names])


@pytest.fixture
def backlog():
    return None


@pytest.fixture(params=entry_points.ALL)
def entry(request, settings, backlog):
    """An entry point with an empty queue. Each test declares its task."""
    name = f"q{uuid.uuid4().hex}"
    config = {"CELERY_QUEUE": name if request.param.uses_triggers else None}
    queues = {name: {**config, "PARTITION_BACKLOG": backlog}, "other": {}}
    settings.VTRR = {"QUEUES": queues, "SECRET": SECRET, "CONTEXT": [request_id]}
    settings.TASKS = {"default": FAIR | {"QUEUES": []}}
    settings.ROOT_URLCONF, settings.MIDDLEWARE = "vtrr_django.api.urls", []
    entry_points.calls.clear()
    with Celery(broker="memory://") as app:
        yield request.param(queue := get_queue(name), app)
    queue.schedules.clear()
    queue.hold_for(None)


def send(entry, *args, **options):
    """Enqueue a job, and return all waiting jobs."""
    entry.send(*args or [7], **{"partition_key": "acme", **options})
    return waiting(entry)


def waiting(entry):
    return [job for state in ("ready", "scheduled") for job in entry.queue.jobs(state).jobs]


def warnings(caplog, text):
    return [one for one in caplog.records if one.levelname == "WARNING" and text in one.message]


@pytest.mark.extended
@each_option(supported, "partition_key", "weight", "priority", "id", "msg_id", "parent_id")
def test_the_job_has_the_option(entry, option):
    entry.declare()
    [job] = send(entry, **{option: VALUES[option]})
    assert getattr(job, option) == VALUES[option]


@pytest.mark.extended
@each_option(supported, "id", "msg_id", "unique", "debounce")
def test_a_repeated_request_gives_one_job(entry, option):
    entry.declare()
    [job] = send(entry, **{option: VALUES[option]})
    assert send(entry, **{option: VALUES[option]}) == [job]
    assert len(send(entry)) == 2


@pytest.mark.extended
@each_option(supported, "msg_id")
def test_another_tenants_request_is_no_repeat(entry, option):
    entry.declare()
    send(entry, msg_id="invoice.pdf")
    jobs = send(entry, msg_id="invoice.pdf", partition_key="globex")
    assert sorted(job.partition_key for job in jobs) == ["acme", "globex"]


@pytest.mark.extended
@each_option(supported, "delay", "debounce")
def test_the_job_is_delayed(entry, option):
    entry.declare()
    [job] = send(entry, **{option: 3600})
    assert (job.ready_at - job.enqueued_at).total_seconds() == pytest.approx(3600, abs=60)


@supported("scheduled_at")
def test_the_job_is_scheduled(entry):
    entry.declare()
    [job] = send(entry, scheduled_at=VALUES["scheduled_at"])
    assert job.ready_at == VALUES["scheduled_at"]


@pytest.mark.extended
@supported("expires")
def test_the_job_expires(entry):
    entry.declare()
    [late] = send(entry, expires=0.01)
    send(entry, expires=600)
    time.sleep(0.02)
    assert (run_jobs(entry.queue).succeeded, len(entry_points.calls)) == (1, 1)
    assert entry.queue.find(late.id).error_class == "vtrr_django.exceptions.JobExpired"


@pytest.mark.extended
@supported("unique_on")
def test_only_the_named_arguments_are_compared(entry):
    entry.declare()
    options = {"unique": "until_finished", "unique_on": ["pk"]}
    calls = [(7, "saved"), (7, "renamed"), (8, "saved")]
    assert [len(send(entry, *args, **options)) for args in calls] == [1, 1, 2]


@pytest.mark.extended
@each_option(unsupported, "partition_key", *JOB_OPTIONS)
def test_an_unsupported_option_is_reported(entry, option, caplog):
    entry.declare(**{"unique": "until_finished"} if option == "unique_on" else {})
    if support.ENTRY_POINTS[option, entry.column] == "warning":
        assert len(send(entry, **{option: VALUES[option]})) == 1
        assert warnings(caplog, option)
    else:
        with pytest.raises((ValidationError, TypeError), match=f"{option}|due time"):
            send(entry, **{option: VALUES[option]})
        assert waiting(entry) == []


@pytest.mark.extended
@each_option(supported, "lock", "lock_limit", "ordered")
def test_jobs_wait_for_their_lock(entry, option):
    entry.declare()
    options = {"lock": "x", "lock_limit": 1, "ordered": False, option: VALUES[option]}
    *_, jobs = (send(entry, **options) for _ in range(3))
    assert [stored_lock(job.payload).options() for job in jobs] == [options] * 3
    assert entry.queue.depth().ready == options["lock_limit"]


@pytest.mark.extended
@supported("The task's own lock")
def test_jobs_wait_for_their_tasks_lock(entry):
    entry.declare(lock="index")
    *_, jobs = (send(entry, pk) for pk in (7, 8))
    assert [job.state.name for job in jobs] == ["READY", "SCHEDULED"]
    assert run_jobs(entry.queue).succeeded == 2


@supported("The task's own unique")
def test_a_unique_task_has_one_job(entry):
    entry.declare(unique="until_finished")
    assert [len(send(entry, pk)) for pk in (7, 7, 7, 8)] == [1, 1, 1, 2]


@exempt("The task's own unique")
def test_a_unique_task_has_a_job_for_each_request(entry):
    entry.declare(unique="until_finished", unique_on=[])
    assert [len(send(entry)) for _ in range(2)] == [1, 2]


@pytest.mark.parametrize("entry", [entry_points.CeleryCall], indirect=True)
@pytest.mark.parametrize("unique", ["until_started", "until_finished"])
def test_a_unique_tasks_message_is_neither_lost_to_an_expiry_nor_repeated(entry, unique):
    entry.declare(unique=unique)
    send(entry, expires=0.01)
    time.sleep(0.02)
    for task_id, calls in (("merged", 1), ("delivered twice", 2), ("delivered twice", 2)):
        send(entry, task_id=task_id)
        run_jobs(entry.queue)
        assert len(entry_points.calls) == calls


@supported("The current tenant")
def test_the_current_tenant_is_the_default(entry):
    entry.declare()
    with tenant(42):
        entry.send(7)
        assert sorted(job.partition_key for job in send(entry)) == ["42", "acme"]


@supported("The current tenant")
def test_an_on_commit_callback_enqueues_for_its_blocks_tenant(entry):
    def send_on_commit():
        transaction.on_commit(lambda: entry.send(7))

    entry.declare()
    with tenant("request"), transaction.atomic():
        with tenant("outer"):
            with suppress(KeyError), transaction.atomic():
                send_on_commit()
                raise KeyError
            with tenant("inner"):
                send_on_commit()
            send_on_commit()
        with suppress(KeyError), tenant("raises"):
            send_on_commit()
            raise KeyError
        send_on_commit()
    keys = sorted(job.partition_key for job in waiting(entry))
    assert keys == ["inner", "outer", "raises", "request"]


@pytest.mark.extended
@pytest.mark.parametrize(
    "expected",
    [pytest.param("r1", marks=supported("CONTEXT")), pytest.param(None, marks=exempt("CONTEXT"))],
)
def test_the_jobs_context(entry, expected):
    entry.declare()
    with using_value(request_id, "r1"):
        send(entry)
    run_jobs(entry.queue)
    assert entry_points.calls == [expected]


@pytest.mark.extended
@supported("PARTITION_BACKLOG")
@pytest.mark.parametrize("backlog", [{"acme": 1}])
def test_a_full_backlog_rejects_the_job(entry, caplog):
    entry.declare()
    [job] = send(entry)
    if entry.column in ("Beat", "schedule()"):  # They have no caller that could catch an error.
        send(entry)
        assert warnings(caplog, "acme")
    else:
        with pytest.raises((QuotaExceeded, httpx.HTTPStatusError), match=r"acme|422"):
            send(entry)
    assert waiting(entry) == [job]
    assert len(send(entry, partition_key="globex")) == 2


@exempt("PARTITION_BACKLOG")
@pytest.mark.parametrize("backlog", [0])
def test_a_full_backlog_accepts_the_job(entry):
    entry.declare()
    assert len(send(entry)) == 1


@pytest.mark.extended
@pytest.mark.parametrize(
    "joins",
    [
        pytest.param(True, marks=supported("Joining an open batch")),
        pytest.param(False, marks=unsupported("Joining an open batch")),
    ],
)
def test_a_job_joins_the_open_batch_or_warns(entry, joins, caplog):
    entry.declare()
    with get_queue("other").batch(partition_key="acme") as batch:
        send(entry)
    assert (get_queue("other").find_batch(batch.id).total, len(waiting(entry))) == (joins, 1)
    assert len(warnings(caplog, "is not part of batch")) == (not joins)


@pytest.mark.extended
@supported("job_enqueued")
def test_job_enqueued_is_sent(entry, listen):
    entry.declare()
    receiver = listen(signals.job_enqueued, entry.queue)
    [job] = send(entry)
    [sent] = [call.kwargs for call in receiver.call_args_list]
    assert (sent["ids"], sent["task_names"]) == ([job.id], [job.task_name])
    assert sent["partition_keys"] == [job.partition_key]


@supported("Django's tasks and task_enqueued")
def test_task_enqueued_is_sent(entry, connect):  # noqa: F811
    sent = []
    connect("task_enqueued", lambda task_result, **_: sent.append(task_result))
    entry.declare_django_task()
    [job] = send(entry)
    assert [(result.id, result.status) for result in sent] == [(job.id, "READY")]
    run_jobs(entry.queue)
    sent[0].refresh()
    assert (sent[0].status, sent[0].task.partition_key) == ("SUCCESSFUL", "acme")


@unsupported("Django's tasks and task_enqueued")
def test_a_django_task_is_rejected(entry):
    entry.declare_django_task()
    with invalid("task"):
        send(entry)
