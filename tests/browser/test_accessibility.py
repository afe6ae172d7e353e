"""The admin with a keyboard, a screen reader, dark mode and small screens."""

import pytest

from tests.admin.helpers import FAILED, QUEUES, all_urls, fill, job_url, queue_url
from tests.browser.accessibility import PHONE, assert_accessible, is_too_wide
from tests.browser.data import HOSTILE, IDS, LONG_NAME, fill_with_hostile, put
from vtrr_django.models import CompletedJob, FailedJob


def test_every_page_is_accessible(boss, queue):
    fill(queue)
    FailedJob.objects.update(parent_id=CompletedJob.objects.get().id)
    put(queue, "globex")
    queue.pause("globex")

    for url in all_urls(queue):
        if not url.endswith("/history/"):  # Django renders the log pages.
            boss.open(url)
            assert_accessible(boss)


def test_growing_backlog_is_purged_with_the_keyboard(boss, queue):
    put(queue, "acme")
    boss.open(queue_url(queue, "purge"))
    put(queue, "acme")
    assert_accessible(boss)

    boss.one("#vtrr-since").send_keys(" ")
    boss.follow(".vtrr-danger")

    assert queue.depth().ready == 0


# Whether each placeholder for an invisible character can be seen.
_PLACEHOLDERS = """
return [...document.querySelectorAll('.vtrr-escape')].filter((one) => one.checkVisibility()).map(
  (one) => one.getBoundingClientRect().width > 4 && getComputedStyle(one).clipPath === "none")
"""


def test_untrusted_names_are_text_and_fit_on_a_phone(boss, queue):
    fill_with_hostile(queue, [*HOSTILE, LONG_NAME])
    boss.resize(PHONE)
    widest, placeholders = f"f{IDS[-1]}"[:64], []

    for url in [
        *all_urls(queue),
        *(queue_url(queue, page, key=LONG_NAME) for page in ("partition", "purge", "erase")),
        queue_url(queue, "jobs", "ready", partition=LONG_NAME),
        job_url(queue, widest),
        *(f"{FAILED}{queue.name}:{widest}/{page}/" for page in ("change", "history")),
        f"{FAILED}?task={LONG_NAME}&partition={LONG_NAME}",
    ]:
        boss.open(url)
        assert is_too_wide(boss) == "", url
        assert not boss.all(":is(script, img):not([src^='/'], [type='application/json'])"), url
        placeholders += boss.ask(_PLACEHOLDERS)

    assert set(placeholders) == {True}


_FILL = """
const texts = ["12,345", "1,234", "128", "4,321", "100,000+", "23 h 59 min"];
document.querySelectorAll(".vtrr-queues tbody tr:first-child").forEach((row) => {
  const cells = row.querySelectorAll("td.vtrr-n");
  cells.forEach((cell, at) => { cell.textContent = texts[at] ?? "64"; });
});
const around = document.querySelector(".vtrr-scroll");
return [around.scrollWidth, around.clientWidth];
"""


@pytest.mark.parametrize("width", [1200, 1024])
def test_the_table_of_queues_fits_beside_the_sidebar(boss, queue, width):
    """With numbers as wide as those of a large site: the last column is not cut."""
    put(queue, "acme")
    boss.resize(width)
    boss.open(QUEUES)
    boss.ask("localStorage.setItem('django.admin.navSidebarIsOpen', 'true')")
    boss.open(QUEUES)
    assert boss.ask("return document.querySelector('#nav-sidebar').checkVisibility()")

    needed, there = boss.ask(_FILL)

    assert needed <= there
