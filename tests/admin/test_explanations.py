"""The pages of a job and a batch say why jobs are waiting."""

import json

import pytest
from django.core.management import CommandError

from tests.admin.helpers import get_page, job_url, lookup_url, post_forms, queue_url, submit
from tests.admin.test_batches import badges
from tests.admin.test_job_pages import celery_payload
from tests.contract.jobs import put
from tests.management.manage import call
from tests.queues.batches.helpers import Tasks
from tests.queues.locks import helpers as locks
from vtrr_django.domain.job import Outcome, OutcomeKind

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.extended]

TEXT = "<b>private</b>"


@pytest.fixture(autouse=True)
def _worker(queue):
    queue.measure("worker")


@pytest.mark.parametrize("key", ["a/b", ""])
def test_a_button_only_ends_the_pause_beside_it(queue, root, staff, key):
    [job_id] = put(queue.engine, key, task_name="shop.parse")
    url = job_url(queue, job_id)
    queue.pause(key)
    queue.throttle(600, key)
    page, viewed = get_page(root, url), get_page(staff("view_queuestate"), url)
    assert (badges(page), "shop.parse" in page.one("#content h1").text) == (["Blocked"], True)
    assert ("jobs are paused" in viewed.text, post_forms(viewed)) == (True, [])
    queue.pause()

    submit(root, page, "resume")
    assert queue.explain(job_id).codes == ["queue_paused"]
    submit(root, get_page(root, url), "resume")
    assert badges(get_page(root, url)) == ["Ready"]


def test_a_lock_leads_to_its_holders_error(queue, root, staff):
    holder, waiting = (job_url(queue, one) for one in locks.put(queue, "12", ordered=True))
    queue.retry(queue.lease()[0], 600, reason=ValueError(TEXT))
    assert get_page(root, waiting).one(".vtrr-why a").attrs["href"] == holder
    assert TEXT in get_page(root, holder).one(".vtrr-why").text
    hidden = get_page(staff("view_queuestate"), holder).text
    assert ("ValueError" in hidden, "private" in hidden) == (True, False)


def test_a_batch_shows_a_shared_reason_once(queue, root, staff):
    batch, _ = Tasks(queue).batch(TEXT, TEXT, "second")
    url = queue_url(queue, "batch", batch)
    queue.fail(queue.lease()[0], "broken")
    queue.pause("a")
    page = get_page(root, url)
    assert (badges(page), page.text.count(TEXT)) == (["Unfinished", "Blocked", "Blocked"], 2)
    assert "private" not in get_page(staff("view_queuestate"), url).text

    submit(root, page, "resume")
    assert queue.lease()
    assert badges(get_page(root, url)) == ["Running", "Running", "Ready"]


def test_the_wait_after_a_large_job_can_be_ended(make_queue, root):
    queue = make_queue(RATE="60000/m by weight")
    _, job_id = put(queue.engine, *"ab", weight=1_000_000)
    assert queue.lease()
    assert queue.limits.limiter.has_debt()
    submit(root, get_page(root, job_url(queue, job_id)), "resume")
    assert not queue.limits.limiter.has_debt()


def test_a_celery_task_id_finds_its_waiting_retry(queue, root, monkeypatch):
    monkeypatch.setattr(queue, "_holds_for", lambda: "celery")
    payload = celery_payload(json.dumps({"headers": {"id": "task-7"}}))
    [first] = put(queue.engine, "a", payload=payload)
    [job] = queue.lease()
    [retry] = put(queue.engine, "a", payload=payload, parent_id=first, delivery_count=1, delay=600)
    queue.finish(
        [Outcome(kind=OutcomeKind.ACK, job_id=first, token=job.token, retried=True, reason="Oops")]
    )
    queue.measure()
    assert root.get(lookup_url("task-7")).url == job_url(queue, retry)
    data = json.loads(call("vtrr_job", "task-7", "--json"))
    assert (data["id"], data["reasons"][0]["error"]) == (retry, "Oops")
    with pytest.raises(CommandError, match="only some jobs are searched for a Celery task id"):
        call("vtrr_job", "task-8")
