"""Batches, progress and stopping over HTTP."""

from unittest import mock

import pytest

from tests.batches.helpers import Tasks, summary
from tests.steps.test_state import recording, run_slice
from vtrr_django import StoreUnavailable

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
    assert summary(first, pending=2).items() < api.get(f"batches/{first}").body.items()
    assert (
        summary(first, cancelled=2).items() < api.post("cancel_batch", {"id": first}).body.items()
    )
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
