"""What the dashboard shows and does. ``tests/api`` covers its API on every store."""

import json

from django.utils import timezone

from tests.admin.helpers import add_failed
from tests.admin.html import numbers
from tests.api.signing import staff_user
from tests.browser.board import REFUSED
from tests.browser.conftest import SECRET
from tests.browser.data import both_engines, complete, fail, measure_now, put, take, waiting
from tests.races.waiting import until
from vtrr_django.models import QueueSample, TaskTotals
from vtrr_django.queues.stats.writer import MINUTE, TOP_BACKLOGS, floor


def has_run(queue, task_name):
    TaskTotals.objects.create(
        queue=queue.name, task_name=task_name, at=queue.figures.totals().now, completed=1
    )


def test_nothing_is_shown_without_the_right_secret(board, browser):
    browser.allow(REFUSED)
    board.open()
    assert (board.asks, board.shown, board.focused_id, board.asked) == (True, False, "secret", [])

    board.give("sésame ☃", keep=True)
    wrong = board.error("secret")
    assert (board.shown, board.focused_id) == (False, "secret")
    assert "sésame" not in board.kept
    assert "orders" not in browser.source
    board.give("")
    assert board.error("secret") != wrong

    board.give(SECRET)
    board.wait_until_shown()
    assert browser.texts("#list a") == ["orders", "uploads"]
    assert board.focused_id == "title"


def test_secret_is_stored_only_on_request(board, browser):
    board.enter("orders")
    assert SECRET not in "".join([*board.asked, browser.driver.current_url, browser.source])
    browser.driver.refresh()
    assert board.asks
    assert SECRET not in board.kept

    board.give(SECRET, keep=True)
    board.wait_until_shown()
    assert SECRET in board.kept
    browser.driver.refresh()
    board.wait_for_queue("orders")

    browser.follow("#forget")
    assert board.asks
    assert SECRET not in board.kept


def test_revoked_secret_shows_the_login_form(board, browser):
    browser.allow(REFUSED)
    board.enter("orders", keep=True)
    browser.click("#open-enqueue")

    browser.ask("api.secret = 'revoked'")

    assert board.error("secret")
    assert not browser.all("dialog[open]")
    board.give(SECRET)
    board.wait_for_queue("orders")


def test_staff_use_their_session_and_permissions(board, browser, queue):
    browser.allow("403 (Forbidden)")
    browser.sign_in(staff_user(is_superuser=True))
    board.open(queue.name)
    board.wait_until_shown()
    board.act("#pause")

    browser.sign_in(staff_user("view_queuestate"))
    board.open(queue.name)
    board.wait_until_shown()
    assert "steer_queues" in board.act("#pause", fails=True)
    assert queue.depth().paused

    browser.sign_in(staff_user())
    board.open(queue.name)
    assert "view_queuestate" in board.error("secret")


@both_engines
def test_job_is_enqueued_fails_and_is_requeued(board, browser, queue):
    has_run(queue, "shop.ship")
    board.enter(queue.name)
    browser.click("#open-enqueue")
    assert board.focused_id == "task"
    for field, text in {"task": "shop.ship", "partition_key": "acme", "priority": "-7"}.items():
        browser.fill(f"#{field}", text)
    message = board.act("#send")

    [job] = waiting(queue)
    assert job.id in message
    assert job.priority == -7
    until(lambda: board.focused_id == "open-enqueue", "the dialog to close")
    board.wait_for_facts(ready="1")
    board.wait_for_rows("partitions", 1)
    assert 1 in numbers(browser.wait_for("#note"))

    [job] = take(queue, 1)
    queue.measure("worker-1")
    board.wait_for_facts(ready="0", leased="1", workers="1")
    assert queue.fail(job, "out of stock")
    queue.archive()
    [row] = board.wait_for_rows("failures", 1)
    assert row[:4] == [job.id, "shop.ship", "acme", "out of stock"]
    board.wait_for_facts(leased="0", failed="1")

    assert job.id in board.act("#failures button")
    assert queue.ack(*take(queue, 1))
    queue.archive()
    [row] = board.wait_for_rows("runs", 1)
    assert row[:4] == [job.id, "shop.ship", "acme", "worker-1"]
    board.wait_for_facts(failed="0", completed="1")
    board.wait_for_rows("failures", 0)
    assert board.focused_id == "failures-title", "The focus stays near the removed button."


def test_validation_errors_are_shown_at_their_fields(board, browser, queue):
    browser.allow("400 (Bad Request)")
    has_run(queue, "send")
    board.enter(queue.name)
    browser.click("#open-enqueue")
    for field, (wrong, right) in {
        "task": ("", "send"),
        "args": ('{"no": "list"}', "[1, 12345678901234567890]"),
        "kwargs": ("{mistyped", '{"a": "</script>"}'),
        "partition_key": ("W" * 256, "acme"),
        "weight": ("many", "1000"),
        "priority": ("101", "100"),
        "delay": ("-1", "3600.5"),
    }.items():
        browser.fill(f"#{field}", wrong)
        browser.click("#send")
        assert board.error(field)
        assert board.focused_id == field
        browser.fill(f"#{field}", right)

    board.act("#send")

    [job] = waiting(queue, "scheduled")
    assert (job.weight, job.priority, job.partition_key) == (1000, 100, "acme")
    payload = json.loads(job.payload)
    assert (payload["args"], payload["kwargs"]) == ([1, 12345678901234567890], {"a": "</script>"})
    assert browser.all("[aria-invalid]") == []


def test_an_unknown_task_is_only_enqueued_on_request(board, browser, queue):
    has_run(queue, "shop.ship")
    board.enter(queue.name)
    browser.click("#open-enqueue")
    until(lambda: browser.all("#tasks [value='shop.ship']"), "the suggestions")

    browser.fill("#task", "shop.shpi")
    browser.click("#send")
    assert board.error("task").endswith("Did you mean shop.ship?")
    browser.click("#anyway")
    browser.fill("#task", "remote.pack")  # The permission was for the other name.
    browser.click("#send")
    assert "Did you mean" not in board.error("task")
    assert waiting(queue) == []

    browser.click("#anyway")
    board.act("#send")
    assert [job.task_name for job in waiting(queue)] == ["remote.pack"]


def test_long_names_and_messages_are_readable(board, browser, queue):
    task = "accounting.integrations.invoices.tasks.send_invoice_reminder"
    fail(queue, "42", task_name=task, reason="duplicate key\r\nDETAIL:  Key (email)\u202e\n")
    complete(queue, "42", task_name=task)
    board.enter(queue.name)

    assert browser.texts("#failures .wide bdi") == ["duplicate key\nDETAIL:  Key (email)\\u202e"]
    assert board.rows("failures")[0][1] == board.rows("runs")[0][1] == task
    cut = """return [...document.querySelectorAll(".cards bdi")]
      .filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.textContent)"""
    assert browser.ask(cut) == []


def test_retry_after_a_lost_response_enqueues_once(board, browser, queue):
    has_run(queue, "send")
    board.enter(queue.name)
    browser.click("#open-enqueue")
    browser.fill("#task", "send")
    browser.ask(
        """
        const original = window.fetch;
        window.fetch = async (url, options) => {
          const response = await original(url, options);
          if (options.method !== "POST") return response;
          window.fetch = original;
          throw new TypeError("connection lost");
        };
        """
    )

    browser.click("#send")
    browser.wait_for("#enqueue-error")
    [job] = waiting(queue)
    assert job.id in board.act("#send")
    assert len(waiting(queue)) == 1

    browser.click("#open-enqueue")
    browser.click("#send")
    board.wait_for_facts(ready="2")


def test_pause_and_resume(board, browser, queue):
    put(queue, "acme", "acme", "globex")
    board.enter(queue.name)
    assert {row[0]: row[2] for row in board.rows("partitions")} == {"acme": "2", "globex": "1"}

    for label, state in (("Pause queue", "paused"), ("Resume queue", "no_workers")):
        # The button and the state come from separate requests, so one can be a poll behind.
        until(lambda label=label: browser.texts("#pause") == [label], label)
        assert queue.name in board.act("#pause")
        browser.wait_for(f"#state.{state}")
        assert queue.depth().paused == (state == "paused")
    for state in ("paused", "waiting"):
        assert "acme" in board.act("#partitions tr:first-child button")
        browser.wait_for(f"#partitions tr:first-child .{state}")
        assert [one.paused for one in queue.partitions()] == [state == "paused", False]
        assert "acme" in board.focused.accessible_name


def test_tenant_search(board, browser, queue):
    put(queue, *(f"tenant {number:03}" for number in range(101)))
    board.enter(queue.name)
    assert len(board.rows("partitions")) == 100
    assert 100 in numbers(browser.wait_for("#partitions-about"))

    for key, expected in (
        ("tenant 100", ["tenant 100"]),
        ("unknown", []),
        (" tenant 099 ", ["tenant 099"]),
        ("unknown ", []),
    ):
        browser.fill("#key", key)
        browser.click("#find button")
        assert [row[0] for row in board.wait_for_rows("partitions", len(expected))] == expected
    browser.wait_for("#partitions-about")


def test_a_tenant_is_found_by_its_name(board, browser, queue):
    put(queue, "42", "acme")
    board.enter(queue.name)

    browser.fill("#key", " international ")
    browser.click("#find button")

    [[label, *_]] = board.wait_for_rows("partitions", 1)
    assert label.endswith("Corporation (42)")


def test_requeue_all_asks_first_and_sends_several_requests(board, browser, queue):
    add_failed("default", queue.name, 1001)
    board.enter(queue.name)

    browser.click("#requeue")
    assert numbers(browser.wait_for("dialog[open] h2")) == [1001]
    browser.click("#sure [data-close]")
    assert not browser.all("dialog[open], #requeue[aria-busy]")
    assert queue.depth().ready == 0

    browser.click("#requeue")
    browser.click("#sure-yes")
    until(lambda: numbers(browser.wait_for("#message")) == [1001], "the final count")
    assert queue.depth().ready == 1001
    board.wait_for_rows("failures", 0)


def test_requeue_all_leaves_jobs_that_failed_after_its_question(board, browser, queue):
    discarded, confirmed = add_failed("default", queue.name, 2)
    board.enter(queue.name)
    browser.click("#requeue")
    queue.discard(discarded.id)
    add_failed("default", queue.name, failed_at=timezone.now())

    browser.click("#sure-yes")

    assert numbers(browser.wait_for("#message")) == [1]
    assert [job.id for job in queue.jobs().jobs] == [confirmed.id]


def test_navigation_and_unknown_queue(board, browser):
    browser.allow("404 (Not Found)")
    board.open("unknown")
    board.give(SECRET)
    browser.wait_for("#trouble")
    assert not board.shown
    browser.click("#all")
    board.wait_until_shown()
    assert browser.texts("#trouble") == [""]

    board.follow("uploads")
    assert "uploads" in browser.driver.title
    assert board.focused_id == "title"
    browser.driver.back()
    browser.wait_for("#queues:not([hidden])")
    assert "uploads" not in browser.driver.title
    browser.driver.forward()
    board.wait_for_queue("uploads")


def test_statistics_and_charts(board, browser, queue):
    complete(queue, "acme", "globex")
    fail(queue, "initech")
    put(queue, "acme", "acme", "globex", "initech")
    put(queue, "acme", delay=3600)
    take(queue, 1)
    measure_now(queue)
    board.enter()

    row = board.rows("list")[0]
    assert (row[2:7], row[8]) == (["3", "1", "1", "1", "2"], "1")
    assert browser.texts(".hour .n")[0] == "2"
    assert numbers(browser.all(".spark")[0].accessible_name)[:2] == [2, 1]

    board.follow(queue.name)
    board.wait_for_facts(ready="3", scheduled="1", completed="2", workers="1")
    chart = browser.one("#ended svg.columns")
    assert chart.aria_role in {"img", "image"}
    assert numbers(chart.accessible_name)[:2] == [2, 1]
    assert set(browser.texts("#waiting .legend li")) == {"acme", "globex", "initech"}


def test_peak_includes_jobs_enqueued_since_the_last_sample(board, browser, queue):
    measure_now(queue)
    put(queue, *["constructor"] * 44)  # Every JavaScript object inherits this key.
    board.enter(queue.name)

    assert "Peak: 44 ready" in browser.texts("#waiting p")
    assert browser.texts("#waiting .legend li") == ["constructor"]


def test_backlog_that_was_not_recorded_is_unknown_rather_than_zero(board, browser, queue):
    others = {f"o{n}": 50 for n in range(TOP_BACKLOGS)}
    now = queue.figures.totals().now
    for ago, backlogs in ((5, {"acme": 9_000}), (4, others)):
        QueueSample.objects.create(
            queue=queue.name,
            at=floor(now - ago * MINUTE, MINUTE),
            ready=sum(backlogs.values()),
            waiting=json.dumps(backlogs),
        )
    board.enter(queue.name)
    browser.click("#waiting summary")

    rows = [row[1:] for row in board.wait_for_rows("waiting", 61)]

    assert rows[rows.index(["9,000", *["0"] * 6]) + 1][:6] == ["–", *["50"] * 5]


def test_tenants_are_shown_with_their_names(board, browser, queue, vtrr):
    fail(queue, "42")
    put(queue, "42", "42", "constructor")
    measure_now(queue)
    board.enter(queue.name)
    label = f"{vtrr['TENANT_NAMES']['42']} (42)"
    assert [row[0] for row in board.wait_for_rows("partitions", 2)] == [label, "constructor"]
    assert board.rows("failures")[0][2] == label
    assert label in browser.texts("#waiting")[0]
