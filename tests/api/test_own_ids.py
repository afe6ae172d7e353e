"""An id that only makes a request safe to repeat is not kept for a day."""

import pytest

from tests.aging import age_history
from tests.api.api_client import Api
from tests.contract.jobs import drain, put
from vtrr_django.domain.job.ids import new_job_id
from vtrr_django.models import JobKey


@pytest.mark.stores("sqlite", "redis")
@pytest.mark.parametrize(("header", "keys"), [("1", 0), (None, 1)])
def test_generated_ids_leave_no_key(make_queue, monkeypatch, header, keys):
    queue = make_queue(COMPLETED_RETENTION=1)
    monkeypatch.setattr("django.http.request.HttpHeaders.get", _with_header(header))
    job_id = new_job_id()
    assert [Api(queue.name).publish({"id": job_id}) for _ in range(2)] == [[job_id]] * 2
    drain(queue.engine)
    put(queue.engine, "a")
    drain(queue.engine)
    queue.archive()
    age_history(queue.name)
    queue.prune()
    assert (queue.find(job_id), JobKey.objects.count()) == (None, keys)


def _with_header(value):
    return lambda headers, name, default=None: {**headers, "Vtrr-Generated-Ids": value}.get(
        name.title(), default
    )
