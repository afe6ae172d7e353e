"""The pages of a job and a batch say why jobs are waiting."""

import pytest

from tests.admin.helpers import get_page, job_url, post_forms, queue_url, submit
from tests.admin.test_batches import badges
from tests.batches.helpers import Tasks
from tests.contract.jobs import put
from tests.locks import helpers as locks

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
