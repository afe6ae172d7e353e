"""What members of staff may do with the session of their site, each permission alone."""

from __future__ import annotations

import json
from typing import Any

import pytest
from django.test import Client

from tests.api.signing import staff
from vtrr_django import get_queue
from vtrr_django.domain.job.progress import Report

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("site")]

CANARY = "card 4111 was declined"


def post(client: Client, path: str, body: Any) -> int:
    return client.post(path, json.dumps(body), content_type="application/json").status_code


ALL = ("view_queuestate", "see_payloads", "steer_queues", "requeue_jobs", "purge_queues")


def test_staff_cannot_use_the_worker_endpoints():
    """A claim shows arguments and an ack makes a job gone: no permission of the admin says so."""
    get_queue().put_all([{"task": "t"}])
    client = staff(*ALL, "enqueue_jobs")
    lease = {"id": "x", "token": "y"}
    assert post(client, "/default/claim", {"worker_id": "me"}) == 403
    assert post(client, "/default/finish", {"outcomes": [], "claim": {"worker_id": "me"}}) == 403
    assert post(client, "/default/renew", {"leases": [lease]}) == 403
    assert post(client, "/default/fail", lease) == 403
    assert post(client, "/default/progress", {"jobs": [lease]}) == 403
    assert client.delete("/default/jobs/x?token=y").status_code == 403
    assert get_queue().depth().ready == 1


@pytest.mark.extended
@pytest.mark.parametrize(
    ("path", "body", "permission", "status"),
    [
        ("jobs", {"task": "t"}, "enqueue_jobs", 201),
        ("pause", {}, "steer_queues", 200),
        ("resume", {}, "steer_queues", 200),
        ("requeue", {"limit": 1}, "requeue_jobs", 200),
        ("stop", {"id": "x"}, "purge_queues", 200),
        ("cancel_batch", {"id": "x"}, "purge_queues", 404),
    ],
)
def test_each_write_needs_its_own_permission(path, body, permission, status):
    others = {*ALL, "enqueue_jobs"} - {permission}
    assert post(staff(*others), f"/default/{path}", body) == 403
    assert get_queue().depth().ready == 0
    assert post(staff(permission), f"/default/{path}", body) == status


def test_error_texts_need_the_permission_that_they_need_in_the_admin():
    queue = get_queue()
    queue.put_all([{"task": "t"}])
    [job] = queue.lease()
    queue.source.save_progress([Report(job.id, job.token, job.enqueued_at, "", (1, 2, CANARY))])
    queue.fail(job, CANARY)

    assert CANARY not in staff("view_queuestate").get(f"/default/jobs/{job.id}").text
    assert staff("see_payloads").get("/default/batches").status_code == 403
    hidden = staff("view_queuestate").get("/default/stats")
    assert hidden.json()["recent_failures"][0]["id"] == job.id
    assert CANARY not in hidden.content.decode()
    shown = staff("view_queuestate", "see_payloads").get("/default/stats")
    assert shown.json()["recent_failures"][0]["reason"] == CANARY
