"""The dashboard over HTTPS, behind the documented nginx configuration."""

import pytest

from tests.api.proxy import PREFIX, running_proxy, with_prefix
from tests.api.server import running_server
from tests.api.signing import staff_user
from tests.browser.data import put


@pytest.fixture
def server(tmp_path_factory, vtrr, monkeypatch):
    monkeypatch.setenv("VTRR_TEST_HOSTS", "127.0.0.1")
    with running_server(tmp_path_factory.mktemp("server"), vtrr=vtrr) as server:
        yield server


@pytest.fixture
def _self_signed_certificates(browser):
    command = browser.driver.execute_cdp_cmd
    command("Security.setIgnoreCertificateErrors", {"ignore": True})
    yield
    command("Security.setIgnoreCertificateErrors", {"ignore": False})


@pytest.mark.usefixtures("_self_signed_certificates")
@pytest.mark.parametrize(("change", "prefix"), [(str, ""), (with_prefix, PREFIX)])
def test_the_secret_and_a_staff_session_work(
    board, browser, queue, server, tmp_path, change, prefix
):
    put(queue, "acme")
    with running_proxy(tmp_path, server.port, change) as proxy:
        board.home = f"https://127.0.0.1:{proxy.port}{prefix}/"
        board.enter(queue.name)
        board.wait_for_facts(ready="1")
        board.act("#pause")
        assert queue.depth().paused

        browser.sign_in(staff_user("view_queuestate", "steer_queues"))
        board.open(queue.name)
        board.wait_until_shown()
        board.act("#pause")
        assert not queue.depth().paused
        browser.driver.get("about:blank")
