"""The pages show what matters without scrolling. CI also runs this on the newest Django."""

from uuid import UUID

import pytest

from tests.admin.helpers import COMPLETED, FAILED, QUEUES, all_urls, fill, queue_url
from tests.browser.accessibility import PHONE, is_too_wide
from tests.browser.data import complete, fail, payload, put
from vtrr_django.models import PartitionSample, WorkerSighting
from vtrr_django.queues.stats.histogram import Histogram

pytestmark = pytest.mark.admin_versions

_BOXES = """
return [...document.querySelectorAll(arguments[0])].map((x) => x.getBoundingClientRect().toJSON())
"""


def test_largest_backlogs_are_on_the_first_screen(boss, queue):
    fill(queue)
    put(queue, *["42"] * 9, "globex")
    queue.pause("globex")
    WorkerSighting.objects.all().delete()
    boss.resize(1366, 650)  # What a browser's toolbars leave of a 1366x768 screen.
    boss.open(QUEUES)
    boss.ask("localStorage.setItem('django.admin.navSidebarIsOpen', 'true')")
    boss.open(f"{QUEUES}{queue.name}/")

    assert len(boss.all(".vtrr-note")) == 3
    assert boss.texts("#partitions .vtrr-key") == ["(42)"]
    assert boss.texts("#partitions tbody td")[0] == "9"
    assert boss.ask(_BOXES, "#partitions tbody tr")[2]["bottom"] <= 650
    assert [box["height"] < 24 for box in boss.ask(_BOXES, "figcaption p")] == [True] * 4
    assert [one.is_displayed() for one in boss.all(".vtrr-legend")] == [True] * 4

    boss.resize(PHONE)
    assert is_too_wide(boss) == ""
    key, ready, *_ = boss.ask(_BOXES, "#partitions tbody :is(.vtrr-key, td)")
    assert key["right"] <= ready["left"] < ready["right"] <= PHONE


_HIDDEN_WIDTH = """
return Math.max(0, ...[...document.querySelectorAll(".vtrr-scroll, .results")]
  .filter((x) => x.checkVisibility()).map((x) => x.scrollWidth - x.clientWidth));
"""
_BREADCRUMBS = """
const style = getComputedStyle(document.querySelector(".breadcrumbs"));
const link = getComputedStyle(document.querySelector(".breadcrumbs a"));
return [style.backgroundColor, style.color, link.color];
"""


_CUT_WITHOUT_ELLIPSIS = """
return [...document.querySelectorAll("#result_list tbody *")].filter((one) => {
  const style = getComputedStyle(one);
  return one.scrollHeight > one.clientHeight + 1 && style.webkitLineClamp === "none"
    || one.scrollWidth > one.clientWidth + 1 && style.textOverflow !== "ellipsis";
}).map((one) => one.outerHTML);
"""


@pytest.mark.parametrize("url", [FAILED, COMPLETED])
def test_a_finished_job_takes_three_lines(boss, queue, url):
    fields = {
        "task_name": "documents.tasks.generate_thumbnails_for_upload",
        "payload": payload(*["incoming/2026/report.pdf"] * 9),
    }
    error = ConnectionRefusedError("Max retries exceeded for crm.example.com. " * 9)
    keys = ["42", str(UUID(int=2**127 + 1)), "W" * 255]
    complete(queue, *keys, **fields)
    fail(queue, *keys, reason=error, **fields)
    boss.resize(1440)
    boss.open(url)
    boss.ask("localStorage.setItem('django.admin.navSidebarIsOpen', 'true')")
    boss.open(url)

    three_lines = 3 * 16 + 17  # With the padding and the border.
    heights = [box["height"] for box in boss.ask(_BOXES, "#result_list tbody tr")]
    assert len(heights) == 3
    assert max(heights) <= three_lines
    assert boss.ask(_CUT_WITHOUT_ELLIPSIS) == []
    task, *_, job = boss.ask(_BOXES, "#result_list tbody tr:first-child [class*=field-]")
    assert task["width"] > 2 * job["width"]
    assert boss.texts("#result_list tbody a .vtrr-clip") == [fields["task_name"]] * 3


def test_long_keys_and_names_fit(boss, queue):
    task = "documents.tasks.generate_thumbnails_for_upload"
    key, worker = str(UUID(int=2**127 + 1)), "worker-7f9c6d5b4-x2x9z:4127:c33345c2"
    fill(queue, key, worker, "x" * 300, task_name=task)
    queue.pause(key)
    queue.set_partition(key, rate="1000/h")
    waits = Histogram()
    for hours in (1.2, 1.2, 2.5):
        waits.add(hours * 3600)
    assert PartitionSample.objects.update(retried=1200, failed=340, waits=waits.dump())
    boss.resize(1400)
    boss.open(FAILED)
    boss.ask("localStorage.setItem('django.admin.navSidebarIsOpen', 'true')")
    djangos_own = boss.ask(_BREADCRUMBS)

    for url in all_urls(queue):
        boss.open(url)
        assert (boss.ask(_HIDDEN_WIDTH), boss.ask(_BREADCRUMBS)) == (0, djangos_own), url

    boss.resize(390)
    boss.open(queue_url(queue))
    [area] = boss.ask(_BOXES, "#partitions .vtrr-scroll")
    [button] = boss.ask(_BOXES, "#partitions tbody button")
    assert button["right"] <= area["right"]
    for url in (FAILED, COMPLETED):
        boss.open(url)
        assert (boss.ask(_HIDDEN_WIDTH), is_too_wide(boss)) == (0, ""), url
