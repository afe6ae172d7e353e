"""Batches, progress and stopping over HTTP."""

from unittest import mock

import pytest

from tests.queues.batches.helpers import Tasks, cancelled_batch, failed_batch, summary
from tests.steps.test_state import recording, run_slice
from vtrr_django import StoreUnavailable
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")


def test_batches_are_listed_read_and_cancelled(api, queue):
    tasks = Tasks(queue)
    (first, _), (second, _) = tasks.batch("ok", "ok"), tasks.batch("ok", key="b")
    for query, ids in [
        ("", [second, first]),
        ("?partition_key=a", [first]),
        (f"?before={second}", [first]),
    ]:
        assert [batch["id"] for batch in api.get(f"batches{query}").body["batches"]] == ids
    for answer, expected in [
        (api.get(f"batches/{first}"), summary(first, pending=2)),
        (api.post("cancel_batch", {"id": first}), summary(first, cancelled=2)),
    ]:
        del expected["outcome"]
        assert expected.items() < answer.body.items()
    assert api.get("batches/x").status == api.post("cancel_batch", {"id": "x"}).status == 404


def test_a_worker_reports_progress_and_learns_that_it_should_stop(api, queue):
    batch, [running, waiting] = Tasks(queue).batch("ok", "ok")
    lease = {"id": running, "token": api.claim(1)[0]["token"]}
    reports = [lease | {"done": 1, "text": "private"}, lease | {"token": "forged", "done": 9}]
    assert api.post("progress", {"jobs": reports}).body == {"stop": [False, False]}
    results = [api.post("stop", {"id": one}).body["result"] for one in (running, waiting, waiting)]
    assert results == ["requested", "cancelled", None]
    assert api.post("progress", {"jobs": [lease, lease | {"id": "x"}]}).body == {
        "stop": [True, False]
    }
    job = api.get(f"jobs/{running}").body
    assert (job["stop_requested"], job["stopped"], job["batch_id"]) == (True, False, batch)
    assert [job["progress"][name] for name in ("done", "total", "text")] == [1, None, "private"]
    with mock.patch(
        "vtrr_django.engines.shared.running_jobs.read_progress", side_effect=StoreUnavailable
    ):
        assert api.get(f"jobs/{running}").body == job | {"progress": None}


def test_a_job_that_has_yielded_stops_at_once(api, queue):
    job_id = queue.task(recording([])).enqueue(partition_key="a")
    run_slice(queue)
    assert api.post("stop", {"id": job_id}).body == {"result": "requested"}
    assert api.get(f"jobs/{job_id}").body["stopped"]


def test_a_batch_does_not_end_between_the_requests_of_a_requeue(api, queue, monkeypatch):
    monkeypatch.setattr("vtrr_django.api.queue_actions.MAX_REQUEUED", 2)
    cancelled_batch(tasks := Tasks(queue))
    batch, ids = failed_batch(tasks, 4)
    for page in (ids[:2], ids[2:3]):
        assert tasks.calls == []
        answer = api.post("requeue", {"limit": len(page)})
        assert (answer.body["ids"], answer.body["skipped"]) == (page, 2)
        run_jobs(queue)
    assert tasks.calls == [summary(batch, completed=3, failed=1, run=2)]
