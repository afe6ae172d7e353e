"""The queue page refreshes itself."""

from datetime import timedelta

import pytest
from django.utils import timezone

from tests.admin.helpers import queue_url
from tests.browser.data import measure_now, put
from tests.races.waiting import until

# Make the page's clock run ten times as fast, and count its timers.
FASTER = """{
  const [now, later] = [Date.now, setTimeout];
  Date.now = () => now() * 10;
  window.ticks = 0;
  window.setTimeout = (callback, delay) => later(() => { ticks++; callback(); }, delay / 10);
}"""


@pytest.fixture
def page(boss, queue):
    command = boss.driver.execute_cdp_cmd
    script = command("Page.addScriptToEvaluateOnNewDocument", {"source": FASTER})
    put(queue, "acme")
    measure_now(queue)
    boss.open(queue_url(queue))
    yield boss
    command("Page.removeScriptToEvaluateOnNewDocument", script)
    boss.ask("sessionStorage.clear()")
    boss.driver.get("about:blank")


def ready(page):
    return page.texts(".vtrr-facts dd")[0]


def wait_two_intervals(page):
    start = page.ask("return ticks")
    until(lambda: page.ask("return ticks") > start + 40, "the timers")


def test_the_page_is_updated_unless_it_is_in_use(page, queue):
    page.ask("document.querySelector('details').open = true")
    put(queue, "acme")
    until(lambda: ready(page) == "2", "an update")
    assert page.ask("return document.querySelector('details').open")

    page.ask("document.getElementById('vtrr-q').value = 'typed'")
    put(queue, "acme")
    until(lambda: "Paused" in page.texts("#vtrr-refresh")[0], "the notice")
    assert ready(page) == "2"

    page.click("#vtrr-refresh input")
    page.open(queue_url(queue))
    put(queue, "acme")
    wait_two_intervals(page)
    assert ready(page) == "3"


def test_the_time_of_an_update_is_the_servers(page):
    command = page.driver.execute_cdp_cmd
    command("Emulation.setTimezoneOverride", {"timezoneId": "Asia/Kathmandu"})
    try:
        first = page.wait_for("#vtrr-refresh span")
        until(lambda: page.wait_for("#vtrr-refresh span") != first, "an update")
        shown = page.wait_for("#vtrr-refresh span")
    finally:
        command("Emulation.setTimezoneOverride", {"timezoneId": ""})
    now = timezone.localtime()
    recent = [now - timedelta(seconds=seconds) for seconds in range(600)]
    assert {first, shown} <= {f"Updated at {time:%H:%M:%S %Z}." for time in recent}


def test_an_expired_session_is_reported(page):
    page.allow("Could not refresh")
    page.driver.execute_cdp_cmd("Network.clearBrowserCookies", {})
    assert "Could not update" in page.wait_for("#vtrr-refresh .vtrr-danger")
    assert ready(page) == "1"
