"""Every store returns every field of ``JobStatus``, in every state."""

from dataclasses import fields
from datetime import timedelta

import pytest

from tests.contract.jobs import LEASE_SECONDS, end, job, take
from tests.contract.stores import every_store
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.domain.job.status import JobStatus, new_job_status

FAILURE = {"reason": "It broke.", "error_class": "app.Oops", "traceback": "line 1"}
ENDINGS = {
    "completed": (OutcomeKind.ACK, {}, {"status": "completed", "earlier_attempts": ()}),
    "with a result": (
        OutcomeKind.ACK,
        {"result": "7"},
        {"status": "completed", "result_json": "7"},
    ),
    "failed": (OutcomeKind.FAIL, FAILURE, {"status": "failed", **FAILURE}),
}
NOT_STARTED = {
    "status": "waiting",
    "timeouts": 0,
    "worker_id": None,
    "started_at": None,
    "finished_at": None,
    "result_json": None,
    "earlier_attempts": (),
    **dict.fromkeys(FAILURE, ""),
}


def full_job():
    new = job("acme", weight=3, priority=-7, msg_id="m", parent_id="parent", delivery_count=2)
    # These say how to store it.
    when = {"delay", "due_at", "given_id", "receipt", "enqueued_at", "task_names"}
    unset = {name for name, value in new._field_defaults.items() if getattr(new, name) == value}
    assert unset == when, "Give the job's new field a value."
    return new


def check(found, new, expected):
    """Compare each field with its ``expected`` value, or else with that of the enqueued job."""
    values = new._asdict() | expected
    names = [field.name for field in fields(JobStatus) if field.compare]
    assert set(names) <= set(values), "Say what the new field of JobStatus must be."
    assert {name: getattr(found, name) for name in names} == {name: values[name] for name in names}


@every_store
@pytest.mark.parametrize("ending", ENDINGS)
def test_every_field_is_found_in_every_state(store, ending):
    engine, new = store.engine(), full_job()
    engine.enqueue([new], {})
    expected = NOT_STARTED | {"queue": engine.name, "enqueued_at": engine.job(new.id).enqueued_at}
    check(new_job_status(new, engine.name, "waiting", expected["enqueued_at"]), new, expected)
    check(engine.find(new.id), new, expected)

    take(engine, worker_id="dies")
    store.lapse(engine.name, "dies")
    [leased] = take(engine, worker_id="me")
    assert [attempt.worker_id for attempt in leased.earlier_attempts] == ["dies"]
    expected |= {"status": "running", "worker_id": "me", "timeouts": 1}
    expected["started_at"] = leased.lease_expires_at - timedelta(seconds=LEASE_SECONDS)
    expected["earlier_attempts"] = leased.earlier_attempts
    check(engine.find(new.id), new, expected)

    kind, details, changes = ENDINGS[ending]
    assert end(engine, leased, kind, **details)
    ended = engine.find(new.id)
    assert ended.finished_at >= ended.started_at
    expected |= changes | {"finished_at": ended.finished_at}
    check(ended, new, expected)
    engine.archive()  # Redis moves it from its outbox to the database.
    check(engine.find(new.id), new, expected)
