"""A browser, a site, two queues (one in the database, one in Redis), and people who sign in."""

from contextlib import closing

import pytest
from django.test import override_settings

from tests import services
from tests.api.signing import staff_user
from tests.browser.site_process import Site
from tests.own_redis import PROGRAM, OwnRedis
from vtrr_django import get_queue

pytestmark = [pytest.mark.browser, pytest.mark.extended]

QUEUES = {"orm": "orders", "redis": "uploads"}

SECRET = "CANARY-of-the-settings"


@pytest.fixture(autouse=True, scope="module")
def _urls():
    """Let tests reverse the site's admin URLs."""
    with override_settings(ROOT_URLCONF="tests.admin.urls"):
        yield


@pytest.fixture(scope="session")
def chromium():
    services.need_package("selenium")
    from tests.browser import chromium

    driver = chromium.start()
    try:
        yield driver
    finally:
        driver.quit()


@pytest.fixture(scope="session")
def redis_server():
    services.need_program(PROGRAM)
    with closing(OwnRedis()) as server:
        yield server


@pytest.fixture(scope="session")
def vtrr(redis_server):
    return {
        "SECRET": SECRET,
        "TENANT_NAMES": {"42": "The International Very Long Company Name Corporation"},
        "QUEUES": {
            "orders": {"ENGINE": "orm", "LEASE_SECONDS": 60, "PARTITION_LIMIT": 700},
            "uploads": {"ENGINE": "redis", "URL": redis_server.url(), "SHARES": {"acme": 2}},
        },
    }


@pytest.fixture(scope="session")
def site(django_db_setup, vtrr):
    with closing(Site(vtrr)) as site:
        yield site


@pytest.fixture(autouse=True)
def fresh(transactional_db, settings, vtrr, redis_server):
    """Begin with empty stores, and the site's queues in this process too."""
    settings.VTRR = vtrr
    for name in QUEUES.values():
        get_queue(name).recorder.take()  # Drop the statistics that earlier tests recorded.
    yield
    with redis_server.client() as client:
        client.flushall()


@pytest.fixture
def queue(request):
    return get_queue(QUEUES[getattr(request, "param", "orm")])


@pytest.fixture
def browser(chromium, site):
    """The browser, and nobody signed in; in the end no page may have done what none may do."""
    from tests.browser.pages import Browser

    browser = Browser(chromium, site)
    yield browser
    browser.check()
    # The page stays open. If it refreshed itself without its session, the next test would fail.
    browser.ask("window.fetch = () => new Promise(() => {})")


@pytest.fixture
def board(browser):
    """The dashboard, in a browser that knows no secret."""
    from tests.browser.board import POLL_FASTER, Board

    board = Board(browser)
    command = browser.driver.execute_cdp_cmd
    script = command("Page.addScriptToEvaluateOnNewDocument", {"source": POLL_FASTER})
    yield board
    command("Page.removeScriptToEvaluateOnNewDocument", script)
    board.forget()
    browser.driver.get("about:blank")  # Stop polling before the database is emptied.


@pytest.fixture
def boss(browser):
    """The browser, with a superuser signed in."""
    browser.sign_in(staff_user(is_superuser=True))
    return browser
