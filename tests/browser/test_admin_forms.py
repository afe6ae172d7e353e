"""Admin forms that depend on JavaScript, its absence, or the browser's history."""

import pytest
from django.contrib.auth.models import User

from tests.admin.helpers import FAILED, add_retries, queue_url
from tests.browser.data import fail, put, waiting
from tests.browser.site.choices import CHUNK
from vtrr_django.models import FailedJob


def test_one_checkbox_selects_all_jobs(boss, queue):
    put(queue, "acme", "globex")
    boss.open(queue_url(queue, "jobs", "ready"))

    boss.click("[data-vtrr-all]")
    boss.follow(".vtrr-danger")
    boss.follow(".vtrr-danger")

    assert waiting(queue) == []


@pytest.mark.parametrize("scripts", [True, False])
def test_back_button_clears_selected_jobs(boss, queue, scripts):
    """A browser restores checkboxes by position, which would select a different job."""
    first, selected, last = put(queue, "acme", "acme", "acme")
    boss.run_scripts(scripts)
    boss.open(queue_url(queue, "jobs", "ready"))
    boss.click(f"[value='{selected}']")
    boss.follow(".vtrr-danger")
    queue.cancel(selected)

    boss.leave(boss.driver.back)

    assert boss.texts(".vtrr-id") == [first, last]
    assert boss.all("#content-main input:checked") == []


@pytest.mark.parametrize("scripts", [True, False])
@pytest.mark.parametrize("page", [("jobs", "scheduled"), ("retries",), ("purge",)])
def test_enter_on_a_checkbox_sends_nothing(boss, queue, scripts, page):
    add_retries(queue, "acme")
    boss.run_scripts(scripts)
    boss.open(url := queue_url(queue, *page))

    boss.all("#content-main input[type=checkbox]")[-1].send_keys(" \n")

    assert boss.path == url
    assert boss.all("#content-main input:checked")
    assert queue.depth().scheduled == 1
    boss.follow("button.vtrr-danger")
    assert boss.path != url


def test_a_tenants_pause_is_offered_again_after_logging_in(boss, queue):
    put(queue, "acme")
    user = User.objects.create_superuser("root", password="secret")
    boss.open(url := queue_url(queue, "partition", key="acme"))
    boss.driver.delete_cookie("sessionid")

    boss.follow(".vtrr-bar button")
    boss.fill("#id_username", user.username)
    boss.fill("#id_password", "secret")
    boss.follow("#login-form [type=submit]")
    assert boss.driver.current_url.endswith(url)
    boss.follow(".vtrr-bar button")

    assert (queue.depth().paused, queue.partitions("acme")[0].paused) == (False, True)


def test_back_button_clears_selected_failed_jobs(boss, queue):
    _, newest = fail(queue, "acme", "acme")
    boss.open(FAILED)
    boss.click("tr:first-child .action-select")
    boss.choose_action("discard")
    queue.discard([newest])

    boss.leave(boss.driver.back)

    assert boss.all("#result_list input:checked") == []
    assert boss.one("select[name=action]").get_property("value") == ""


def test_search_and_settings_forms(boss, queue):
    put(queue, "acme", "globex")
    boss.open(queue_url(queue))
    boss.fill("#vtrr-q", "glo")
    boss.follow("#vtrr-q ~ button:not([formaction])")
    boss.follow("#partitions tbody th a")

    for field, value in (("share", "2.5"), ("limit", "3")):
        boss.fill(f"#vtrr-{field}", value)
    boss.leave(lambda: boss.one("#vtrr-limit").send_keys("\n"))
    assert [(one.share, one.limit) for one in queue.partitions("globex")] == [(2.5, 3)]

    boss.open(queue_url(queue, "jobs", "ready"))
    boss.fill("#vtrr-partition", "acme")
    boss.follow(".vtrr-search button")
    assert boss.texts(".vtrr-name a") == ["acme"]


def test_a_documents_jobs_are_two_clicks_from_the_tenants_page(boss, queue):
    items = [
        {"task": "convert", "partition_key": key, "kwargs": {"document_id": number}}
        for key, number in (("a&b +c", 42), ("a&b +c", 142), ("globex", 42))
    ]
    wanted, *_ = queue.put_all(items)
    boss.open(queue_url(queue, "partition", key="a&b +c"))

    boss.fill("#vtrr-value", "42")
    boss.follow(".vtrr-search button")
    assert boss.texts(".vtrr-reason") == ["document_id=42"]
    boss.follow(".vtrr-id a")

    assert boss.path == queue_url(queue, "job", wanted)


def test_erasing_a_tenant(boss, queue):
    fail(queue, "a&b +c")
    _, kept = put(queue, "a&b +c", "a")
    boss.open(queue_url(queue, "partition", key="a&b +c"))

    boss.follow("a[href*='/erase/']")
    boss.follow("button.vtrr-danger")

    assert boss.texts("#partitions tbody th a") == ["a"]
    assert [job.id for job in queue.jobs().jobs] == [kept]
    assert not FailedJob.objects.exists()


def test_commas_in_numbers_reach_the_server(boss, queue):
    """Chromium drops a comma that is typed into <input type="number">."""
    queue.set_partition("acme", limit=4)
    boss.open(queue_url(queue))
    boss.follow("#partitions tbody th a")

    for field, typed, level in (
        ("share", "1,5", "success"),
        ("share", "1,500", "error"),
        ("limit", "1,5", "error"),
    ):
        boss.fill(f"#vtrr-{field}", typed)
        boss.follow("form[action*='/configure/'] button")
        assert [(one.share, one.limit) for one in queue.partitions("acme")] == [(1.5, 4)]
        assert boss.all(f".messagelist .{level}")


@pytest.fixture
def started(boss, queue):
    """Start a bulk action of three batches without JavaScript, and return its page's path."""
    fail(queue, *["acme"] * 3 * CHUNK)
    boss.run_scripts(False)
    boss.open(FAILED)
    for checkbox in boss.all(".action-select"):
        checkbox.click()
    boss.choose_action("requeue")
    boss.follow(".vtrr-bulk button")
    return boss.path


def test_bulk_action_without_javascript(boss, queue, started):
    boss.leave(boss.driver.refresh)
    assert len(waiting(queue)) == CHUNK

    boss.follow("#vtrr-run-on")
    boss.follow("#vtrr-run-stop")
    assert boss.path == FAILED

    boss.leave(boss.driver.back)
    assert (boss.path, boss.all("#vtrr-run")) == (started, [])
    assert len(waiting(queue)) == 2 * CHUNK


@pytest.mark.parametrize("new_csrf_token", [False, True])
def test_bulk_action_continues_after_logging_in_again(boss, queue, started, new_csrf_token):
    boss.allow("403 (Forbidden)")
    boss.run_scripts(True)
    boss.open(f"{started}?go=1")  # A link must not start the script.
    session = boss.driver.get_cookie("sessionid")
    boss.driver.delete_cookie("sessionid")
    if new_csrf_token:
        cookie = boss.driver.get_cookie("csrftoken")
        boss.driver.delete_cookie("csrftoken")
        boss.driver.add_cookie(cookie | {"value": "x" * 32})

    for _ in range(2):
        boss.click("#vtrr-run-on")
        assert "log in" in boss.wait_for("#vtrr-run-trouble:not([hidden])").lower()
    assert (boss.path, len(waiting(queue))) == (started, CHUNK)

    boss.driver.add_cookie(session)
    boss.click("#vtrr-run-on")
    boss.wait_for(".messagelist .success")
    assert not FailedJob.objects.exists()
