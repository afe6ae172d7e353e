"""The client with the real API."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import uuid4
from zoneinfo import ZoneInfo

import httpx
import pytest
from django.core.handlers.wsgi import WSGIHandler
from django.urls import include, path

from tests.api.server import running_server
from tests.api.signing import SECRET
from tests.client.fakes import Note
from tests.engine_calls import finish_and_lease
from tests.management.output import numbers
from tests.races.threads import Background
from tests.runners.project.jobs import request_id, using_value
from vtrr_django import (
    ConfigurationError,
    DuplicateJobError,
    Queue,
    QuotaExceeded,
    RetryPolicy,
    UnknownQueueError,
    ValidationError,
)
from vtrr_django.client import Liteworks, RemoteQueue
from vtrr_django.domain.job import Outcome, OutcomeKind
from vtrr_django.domain.leasing.request import LeaseRequest
from vtrr_django.models import Nonce
from vtrr_django.queues.stats.recorder import Recorder
from vtrr_django.signals import job_finished
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")

urlpatterns = [path("jobs and more/", include("vtrr_django.api.urls"))]


@dataclass
class Pair:
    """The same queue, from both sides of HTTP."""

    local: Queue
    remote: RemoteQueue


@pytest.fixture
def connect(make_queue, settings):
    """Return what makes a queue and a way to it: below a path of a project, below a path."""

    def make(config: Any = None, **options: Any) -> Pair:
        local = make_queue(MAX_PAYLOAD_BYTES=2000, **(config or {}))
        settings.VTRR = {**settings.VTRR, "SECRET": ["another, older one", SECRET]}
        settings.ROOT_URLCONF, settings.MIDDLEWARE = __name__, []
        settings.ALLOWED_HOSTS = ["*"]
        app = httpx.WSGITransport(app=WSGIHandler(), script_name="/a site")
        remote = RemoteQueue(
            local.name,
            base_url="http://jobs.test/a%20site/jobs%20and%20more/",
            secret=SECRET,
            http_options={"transport": _Below(app, b"/a%20site")},
            **options,
        )
        return Pair(local, remote)

    return make


class _Below(httpx.BaseTransport):
    """A server that takes the application's own path off the request's."""

    def __init__(self, app: httpx.BaseTransport, prefix: bytes) -> None:
        self._app = app
        self._prefix = prefix

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        raw_path = request.url.raw_path
        assert raw_path.startswith(self._prefix)
        request.url = request.url.copy_with(raw_path=raw_path.removeprefix(self._prefix))
        return self._app.handle_request(request)


@pytest.fixture
def pair(connect):
    return connect()


def test_a_job_arrives_unchanged(pair):
    remote, local = pair.remote, pair.local

    @remote.task
    def odd(self: Any, *args: Any, **kwargs: Any) -> None: ...

    values = [None, True, 1.5, -0.0, 10**40, "é\u2028😀", '"\\', [], {}, {"": [1]}]
    job_id = odd.using(partition_key="ÄÖ ü", msg_id="m 1").enqueue(*values, key=values)
    [job] = local.lease()
    assert (job.id, job.task_name) == (job_id, odd.name)
    assert (job.args, job.kwargs) == (values, {"key": values})
    assert (job.partition_key, job.msg_id) == ("ÄÖ ü", "m 1")
    local.release(job)
    assert remote.lease()[0].args == values


def test_types_context_and_expiry_travel_in_both_directions(connect):
    """The server has no CONTEXT setting."""
    pair = connect(context=[request_id])
    echo = pair.remote.task(lambda self, *args: (*args, request_id.get()), store_result=True)
    values = [uuid4(), {"at": datetime.now(ZoneInfo("Europe/Paris")), "types": timedelta(1)}]
    expiries = None, 600, datetime(2020, 1, 1, tzinfo=UTC)
    with using_value(request_id, first := uuid4()):
        ids = echo.queue("a", [{"args": values, "expires": expires} for expires in expiries])
    pair.remote.worker(wait=0).run_burst()
    plain, in_time, expired = map(pair.local.find, ids)
    assert repr(plain.result) == repr(in_time.result) == repr([*values, first])
    assert expired.error_class == "vtrr_django.exceptions.JobExpired"


def test_the_clients_size_limits_are_not_called_the_servers_settings(pair):
    task = pair.remote.task(lambda self, text: "x" * 2**21, store_result=True)
    with pytest.raises(ValidationError, match=r"client's own limit \(15,728,640 bytes\)"):
        task.enqueue("x" * 2**24, partition_key="a")
    with pytest.raises(ValidationError, match=r"MAX_PAYLOAD_BYTES \(2,000 bytes\)"):
        task.enqueue("x" * 3000, partition_key="a")
    job_id = task.enqueue("", partition_key="a")
    pair.remote.worker(wait=0).run_burst()
    assert "client's own limit (1,048,576 bytes)" in pair.local.find(job_id).reason


def test_ids_of_a_repeated_request_are_those_of_the_first(pair):
    remote = pair.remote
    one = remote.publish(Note("a"), id="odd/id?%20", partition_key="acme")
    assert remote.publish(Note("a"), id="odd/id?%20", partition_key="acme") == one
    first = remote.publish(Note("a"), msg_id="m")
    assert remote.publish_many([(Note("b"), {"msg_id": "m"})]) == [first]
    with pytest.raises(DuplicateJobError, match="odd/id"):
        remote.publish_many([Note("c"), (Note("b"), {"id": one})])
    assert pair.local.depth().ready == 2


def test_a_refused_job_raises_a_validation_error(pair):
    with pytest.raises(ValidationError) as caught:
        pair.remote.publish_many([Note("a"), Note("b" * 3000)])
    assert caught.value.path == "messages[1]"
    assert 2000 in numbers(caught.value)
    assert pair.local.depth().ready == 0


def test_every_outcome_reaches_the_queue(pair):
    remote, local = pair.remote, pair.local
    assert remote.lease() == []
    remote.publish_many([Note(str(number)) for number in range(5)], partition_key="acme")
    acked, failed, retried, snoozed, released = remote.lease(5, "me")
    assert acked.partition_key == "acme"
    assert remote.renew(acked, runtime=0.5, lease_seconds=300)
    assert remote.ack(acked, runtime=1.5)
    assert remote.fail(failed, ValueError("no"))
    assert remote.retry(retried, 60, reason="later")
    assert remote.snooze(snoozed, 60)
    assert remote.release(released)
    for verb in (remote.ack, remote.renew, remote.release):
        assert not verb(acked)
    local.archive()
    stats = remote.stats()
    counts = {key: stats[key] for key in ("ready", "claimed", "scheduled", "failed", "completed")}
    assert counts == {"ready": 1, "claimed": 0, "scheduled": 2, "failed": 1, "completed": 1}
    assert stats == local.stats() | {"oldest_wait_seconds": stats["oldest_wait_seconds"]}
    assert stats["recent_failures"][0]["reason"] == "ValueError: no"
    assert stats["recent_runs"][0]["worker_id"] == "me"


@pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning")
def test_run_jobs_runs_a_remote_queue(connect):
    pair = connect(retry=RetryPolicy(max_retries=1, base_delay=0))
    pair.remote.task(lambda self, number: 1 / number).queue("a", [{"args": [1]}, {"args": [0]}])
    # In the thread of the test, whose database it is.
    summary = run_jobs(pair.remote)
    assert (summary.succeeded, summary.retried, summary.failed) == (1, 1, 1)


def test_ordinary_values_are_converted(connect):
    second, day, job_id = timedelta(seconds=1), timedelta(days=1), uuid4()
    pair = connect(visibility_timeout=day, timeout=10 * second, patience=second)

    @pair.remote.task
    def task(self, size, id=None): ...

    task.queue(0, iter([{"args": [(1, 2)], "id": job_id}]))
    [job] = pair.remote.lease(worker_id=7, wait=second)
    assert (job.id, job.partition_key, job.args) == (str(job_id), "0", [[1, 2]])
    assert (job.lease_expires_at - job.enqueued_at).days == 1
    assert pair.remote.renew(job, runtime=second, lease_seconds=day)
    assert pair.remote.snooze(job, 2 * day)
    assert (pair.local.job(job_id).ready_at - job.enqueued_at).days == 2
    later = pair.remote.publish(Note("a"), scheduled_at=4_102_444_800)
    assert pair.local.job(later).ready_at == datetime(2100, 1, 1, tzinfo=UTC)
    assert pair.remote.worker(wait=second).run_burst().jobs == 0


@pytest.mark.extended
def test_a_long_poll_and_configuration_errors_on_a_real_server(transactional_db, tmp_path):
    with (
        running_server(tmp_path, vtrr={"SECRET": SECRET}) as server,
        RemoteQueue(base_url=server.address, secret=SECRET) as queue,
    ):
        claim = Background(lambda: queue.lease(1, "waiting", wait=20))
        server.wait_for_polling("waiting", lambda: not claim.runs)
        job_id = queue.publish(Note("a"))
        [job] = claim.result()
        assert job.id == job_id
        assert Nonce.objects.count() == 2, "The client had to repeat the claim."
        assert queue.ack(job)

        for secret in ("a guess", None):
            with pytest.raises(ConfigurationError, match="secret"):
                Liteworks(base_url=server.address, secret=secret).stats()
        with pytest.raises(UnknownQueueError, match="nowhere"):
            Liteworks("nowhere", server.address, SECRET).stats()
        with pytest.raises(ConfigurationError, match="base_url"):
            Liteworks(base_url=f"{server.address}/deeper/and", secret=SECRET).stats()


def test_a_full_backlog_reports_the_batches_that_were_stored(connect, monkeypatch):
    monkeypatch.setattr("vtrr_django.client.remote.MAX_JOBS_PER_REQUEST", 2)
    pair = connect({"PARTITION_BACKLOG": 3})
    with pytest.raises(QuotaExceeded) as caught:
        pair.remote.publish_many([Note()] * 5, partition_key="acme")
    assert caught.value.args == (pair.local.name, "acme", 3, 2, 2)
    assert caught.value.done == pair.local.depth().ready == 2
    assert Nonce.objects.count() == 2  # The rejected request was not repeated.


def test_any_server_process_reports_and_counts_a_remote_job(pair, listen):
    receiver = listen(job_finished, pair.local)
    pair.remote.publish(Note(), weight=3)
    [job] = pair.remote.lease()
    pair.local.recorder = Recorder()
    outcome = Outcome(kind=OutcomeKind.ACK, job_id=job.id, token=job.token, runtime=0.0)
    assert finish_and_lease(pair.remote, [outcome], 1, worker_id="w") == ([True], [])
    [sent] = [call.kwargs for call in receiver.call_args_list]
    assert (sent["task_name"], sent["weight"], sent["runtime"]) == ("Note", 3, 0.0)
    pair.local.measure()
    assert pair.local.figures.tasks()["Note"].completed == 1


def test_a_remote_queue_can_be_throttled(connect):
    pair = connect()
    for key in ("7", "b", "b"):
        pair.remote.publish(Note(), partition_key=key)
    pair.remote.throttle("3600", partition_key=7)
    with pytest.raises(ValidationError, match="partition_key"):
        pair.remote.throttle(3600, partition_key=None)
    with pytest.raises(ValidationError, match="partition_key"):
        asyncio.run(pair.remote.athrottle(3600, partition_key=None))
    [job] = pair.remote.lease()
    assert job.partition_key == "b"
    asyncio.run(pair.remote.athrottle(timedelta(hours=1)))
    outcome = Outcome(kind=OutcomeKind.ACK, job_id=job.id, token=job.token)
    reply = pair.remote.exchange(LeaseRequest([outcome], 1, "w"))
    assert (reply.accepted, reply.jobs, reply.wait.whole_queue) == ([True], [], True)
    with pytest.raises(ValidationError, match="seconds"):
        pair.remote.throttle("soon")
