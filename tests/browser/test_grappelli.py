"""The pages in Grappelli's theme."""

from contextlib import closing

import pytest

from tests import services
from tests.admin.helpers import FAILED, queue_url
from tests.browser.data import fail, put, waiting
from tests.browser.site_process import Site

_ARE_CUT = """
return [...document.querySelectorAll("button.vtrr-button")].map((one) =>
  one.scrollWidth > one.clientWidth + 1 || one.scrollHeight > one.clientHeight + 1);
"""


@pytest.fixture(scope="module")
def site(django_db_setup, vtrr):
    services.need_installed("grappelli")
    with closing(Site(vtrr, "tests.browser.site.grappelli_settings", warnings="ignore")) as site:
        yield site


def test_buttons_show_their_whole_label_and_work(boss, queue):
    boss.allow("JQMIGRATE")  # Grappelli logs this.
    [failed] = fail(queue, "acme")
    put(queue, "acme")
    for page in (
        queue_url(queue),
        queue_url(queue, "partition", key="acme"),
        queue_url(queue, "jobs", "ready"),
        f"{FAILED}{queue.name}:{failed}/change/",
    ):
        boss.open(page)
        assert set(boss.ask(_ARE_CUT)) == {False}, page
    boss.follow("button[value=requeue]")
    boss.follow(".vtrr-bulk button")
    assert failed in [job.id for job in waiting(queue)]
