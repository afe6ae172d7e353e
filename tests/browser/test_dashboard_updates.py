"""The dashboard while time goes by: it follows, it does not get in the way, it waits."""

from tests.api.server import announced_url
from tests.browser.conftest import SECRET
from tests.browser.data import complete, put
from tests.management.manage import manage
from tests.ports import claim_port
from tests.races.waiting import until

SITE = {"DJANGO_SETTINGS_MODULE": "tests.browser.site.settings"}


def test_updates_keep_the_focus_selection_and_scroll_position(board, browser, queue):
    complete(queue, *["acme"] * 20)
    put(queue, "acme", "globex")
    browser.resize(1200, 500)
    board.enter(queue.name)
    button = browser.one("#partitions tr:first-child button")
    browser.fill("#key", "half a ke")
    browser.ask(
        """
        const [button] = arguments;
        button.scrollIntoView({block: "center"});
        button.focus();
        const cell = document.querySelector("#runs bdi");
        getSelection().selectAllChildren(cell);
        """,
        button,
    )
    at, selected = browser.ask("return [scrollY, getSelection().toString()]")
    assert at > 0
    assert selected

    put(queue, *["globex"] * 50, "initech")
    # The counts and the table come from separate requests, so one can be a poll behind.
    board.wait_for_facts(ready="53")
    board.wait_for_rows("partitions", 3)

    assert board.focused == button
    assert browser.ask("return [scrollY, getSelection().toString()]") == [at, selected]
    assert browser.one("#key").get_property("value") == "half a ke"
    # In order once nobody is at it: the longest line is the first.
    assert [row[0] for row in board.rows("partitions")] == ["acme", "globex", "initech"]
    browser.ask("getSelection().empty(); document.activeElement.blur()")
    corner = {"type": "mouseMoved", "x": 1, "y": 1}
    browser.driver.execute_cdp_cmd("Input.dispatchMouseEvent", corner)
    until(lambda: board.rows("partitions")[0][0] == "globex", "the order")
    assert browser.one("#key").get_property("value") == "half a ke"


def test_a_hidden_tab_does_not_poll(board, browser, queue):
    board.enter(queue.name)
    hide = """
    Object.defineProperty(document, "hidden", {configurable: true, value: arguments[0]});
    document.dispatchEvent(new Event("visibilitychange"));
    """
    browser.ask(hide, True)
    planned = browser.driver.execute_async_script(
        """
        const done = arguments[arguments.length - 1], found = [];
        const [later, ask] = [window.setTimeout, window.fetch];
        window.setTimeout = (...all) => { found.push("a look later"); return later(...all); };
        window.fetch = (...all) => { found.push("a look"); return ask(...all); };
        poller.now().then(() => {
          [window.setTimeout, window.fetch] = [later, ask];
          done(found);
        });
        """
    )
    assert planned == []
    put(queue, "acme")

    browser.ask(hide, False)

    board.wait_for_facts(ready="1")


def test_the_dashboard_recovers_after_a_server_restart(board, browser, queue, vtrr, tmp_path):
    # Chromium's error depends on how far a poll has got when the server is killed.
    for error in "CONNECTION_REFUSED", "SOCKET_NOT_CONNECTED", "CONNECTION_RESET", "EMPTY_RESPONSE":
        browser.allow(f"ERR_{error}")
    port = claim_port()
    board.home = f"http://127.0.0.1:{port}/"
    command = ("vtrr_serve", "--port", str(port))

    with manage(tmp_path, *command, vtrr=vtrr, env=SITE) as server:
        announced_url(server)
        board.enter(queue.name)
        board.wait_for_facts(ready="0")
        assert browser.texts("#trouble") == [""]
    browser.wait_for("#trouble")
    assert board.facts["ready"] == "0"
    board.act("#pause", fails=True)
    put(queue, "acme")

    with manage(tmp_path, *command, vtrr=vtrr, env=SITE) as server:
        announced_url(server)
        board.wait_for_facts(ready="1")
        until(lambda: browser.texts("#trouble") == [""], "the trouble to be over")
        board.act("#pause")
        assert queue.depth().paused
        assert SECRET not in server.err
        browser.driver.get("about:blank")
