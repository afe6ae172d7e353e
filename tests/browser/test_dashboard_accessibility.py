"""The dashboard for all: keyboard, screen reader, dark, phone; and with hostile names."""

from tests.browser.accessibility import PHONE, assert_accessible, is_too_wide
from tests.browser.data import (
    HOSTILE,
    IDS,
    LONG_NAME,
    complete,
    fail,
    fill_with_hostile,
    measure_now,
    put,
)
from tests.races.waiting import until
from vtrr_django.admin.markup import escape_invisible


def test_every_view_is_accessible(board, browser, queue):
    complete(queue, "acme")
    fail(queue, "acme", reason=ValueError("no"))
    put(queue, *["acme"] * 4, "globex")
    queue.pause("globex")
    queue.pause()
    measure_now(queue)

    board.open()
    assert_accessible(browser, "body")
    board.enter()
    assert_accessible(browser, "body")
    board.follow(queue.name)
    for summary in browser.all("summary"):
        summary.click()
    board.act("#pause")
    assert_accessible(browser, "body")
    for button, dialog in (("#open-enqueue", "#enqueue"), ("#requeue", "#sure")):
        browser.click(button)
        assert_accessible(browser, dialog)
        browser.click(f"{dialog} [data-close]")


def test_nothing_moves_when_figures_and_messages_come(board, browser, queue):
    put(queue, "acme", "globex")
    board.enter(queue.name)
    browser.ask(
        """
        window.moved = [];
        new PerformanceObserver((list) => {
          for (const {sources} of list.getEntries())
            for (const {node} of sources)
              if (node.parentElement.closest("main"))  // messages lie over the page
                window.moved.push((node.outerHTML || node.data).slice(0, 80));
        }).observe({type: "layout-shift"});
        """
    )

    put(queue, *["acme"] * 1000)
    queue.pause()
    board.wait_for_facts(ready="1,002")
    until(lambda: browser.texts("#note") != [""], "the note")
    browser.ask("notify('Something was done.')")
    put(queue, "globex")
    board.wait_for_facts(ready="1,003")

    assert browser.ask("return window.moved") == []


def test_hostile_names_are_text_and_stay_within_a_phone(board, browser, queue):
    names = [*HOSTILE, LONG_NAME]
    fill_with_hostile(queue, names)
    measure_now(queue)
    browser.resize(PHONE, 844)
    board.enter()
    assert is_too_wide(browser) == ""

    board.follow(queue.name)

    shown = {escape_invisible(name) for name in names}
    assert {row[0] for row in board.rows("partitions")} == shown
    failed = {row[0] for row in board.rows("failures")}
    assert failed > {f"f{one}"[:64] for one in IDS}
    assert {row[1] for row in board.rows("runs")} == shown
    assert {row[3] for row in board.rows("runs")} == {"worker-1"}
    for summary in browser.all("summary"):
        summary.click()
    until(
        lambda: {*HOSTILE[:2], LONG_NAME} <= set(browser.texts("#waiting thead th")),
        lambda: f"the numbers, not {browser.texts('#waiting thead th')}",
    )
    assert is_too_wide(browser) == ""
    assert board.stray == []


def test_buttons_work_for_untrusted_names(board, browser, queue):
    [job_id] = fail(queue, HOSTILE[0], id="../%2e?a=1#<b>", given_id=True)
    for count, name in enumerate(reversed(HOSTILE), 1):
        put(queue, *[name] * count)
    board.enter(queue.name)

    for position, name in enumerate(HOSTILE, 1):
        assert name in board.act(f"#partitions tr:nth-child({position}) button")
        assert queue.partitions(name)[0].paused
        browser.click("#dismiss")
    assert job_id in board.act("#failures button")
    assert queue.job(job_id)
    assert board.stray == []
