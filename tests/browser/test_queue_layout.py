"""The queue page shows the largest backlogs without scrolling."""

from tests.admin.helpers import fill
from tests.browser import urls
from tests.browser.accessibility import PHONE, is_too_wide
from tests.browser.data import put
from vtrr_django.models import WorkerSighting

_BOXES = """
return [...document.querySelectorAll(arguments[0])].map((x) => x.getBoundingClientRect().toJSON())
"""


def test_largest_backlogs_are_on_the_first_screen(boss, queue):
    fill(queue)
    put(queue, *["42"] * 9, "globex")
    queue.pause("globex")
    WorkerSighting.objects.all().delete()
    boss.resize(1366, 650)  # What a browser's toolbars leave of a 1366x768 screen.
    boss.open(urls.QUEUES)
    boss.ask("localStorage.setItem('django.admin.navSidebarIsOpen', 'true')")
    boss.open(f"{urls.QUEUES}{queue.name}/")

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
