"""The same pages as django-unfold draws them: they come, and their buttons work."""

from contextlib import closing

import pytest

from tests import services
from tests.admin.helpers import COMPLETED, FAILED, QUEUES, job_url, queue_url
from tests.browser.accessibility import PHONE, is_too_wide
from tests.browser.data import LONG_NAME, complete, fail, put, waiting
from tests.browser.site_process import Site


@pytest.fixture(scope="module")
def site(django_db_setup, vtrr):
    """Replace the site of the other fixtures with one that uses django-unfold."""
    services.need_package("unfold")
    # Unfold calls what a newer Django deprecates.
    with closing(Site(vtrr, "tests.browser.site.unfold_settings", warnings="ignore")) as site:
        yield site


# Cells of a list whose text is cut, or that do not fill their row. Only older versions stack them.
_CUT = """
return [...document.querySelectorAll("#result_list tbody :is(td, th)")].filter((one) =>
  one.scrollHeight > one.clientHeight + 1 || one.scrollWidth > one.clientWidth + 1
  || getComputedStyle(one).display !== "table-cell"
  && one.getBoundingClientRect().right < one.parentElement.getBoundingClientRect().right - 2
).map((one) => one.outerHTML.slice(0, 100));
"""


def test_every_page_renders_and_fits_on_a_phone(boss, queue):
    reason = ValueError(f"no such file {LONG_NAME} " * 9)
    [done] = complete(queue, LONG_NAME, task_name=LONG_NAME)
    [dead] = fail(queue, LONG_NAME, task_name=LONG_NAME, reason=reason, parent_id=done)
    put(queue, LONG_NAME, "acme")
    boss.resize(PHONE)
    wide, cut = {}, {}
    for page in (
        "/admin/",
        QUEUES,
        queue_url(queue),
        queue_url(queue, "partition", key=LONG_NAME),
        queue_url(queue, "jobs", "ready"),
        queue_url(queue, "tasks"),
        queue_url(queue, "purge", key=LONG_NAME),
        job_url(queue, dead),
        job_url(queue, done),
        FAILED,
        f"{FAILED}?queue=orders",
        COMPLETED,
        f"{FAILED}orders:{dead}/change/",
        f"{FAILED}orders:{dead}/history/",
        f"{COMPLETED}orders:{done}/change/",
    ):
        boss.open(page)
        assert page == "/admin/" or "orders" in boss.text or dead in boss.text, page
        wide[page], cut[page] = is_too_wide(boss), boss.ask(_CUT)
    boss.open(f"{FAILED}orders:{dead}/change/")
    boss.follow("button[value=copy]")
    wide["confirm"] = is_too_wide(boss)

    assert not any(wide.values()), wide
    assert not any(cut.values()), cut


def test_buttons_work(boss, queue):
    put(queue, "acme", "globex")
    boss.open(queue_url(queue))
    boss.follow(".vtrr-bar [action*='/pause/?'] button")
    assert queue.depth().paused

    boss.open(queue_url(queue, "partition", key="acme"))
    boss.fill("#vtrr-share", "3")
    boss.follow("form[action*='/configure/'] button")
    assert [one.share for one in queue.partitions("acme")] == [3]

    boss.open(queue_url(queue, "jobs", "ready"))
    boss.click("[data-vtrr-all]")
    boss.follow(".vtrr-danger")
    boss.follow("button.vtrr-danger")
    assert waiting(queue) == []


def test_failed_jobs_are_requeued(boss, queue):
    one, two = fail(queue, "acme", "globex")
    boss.open(f"{FAILED}{queue.name}:{one}/change/")
    boss.follow("button[value=requeue]")
    boss.follow(".vtrr-bulk button")
    assert [job.id for job in waiting(queue)] == [one]

    boss.click("#result_list tbody input[type=checkbox]")
    boss.ask("document.querySelector('select[name=action]').value = 'requeue'")
    boss.leave(lambda: boss.ask("document.querySelector('#changelist-form').requestSubmit()"))
    boss.follow(".vtrr-bulk button")
    assert {job.id for job in waiting(queue)} == {one, two}
