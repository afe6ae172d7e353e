"""After an action or a login, the user is back on the same page, with its search."""

from urllib.parse import parse_qs, urlsplit

import pytest

from tests.admin.helpers import (
    COMPLETED,
    FAILED,
    TASK,
    add,
    add_failed,
    add_retries,
    both_engines,
    choose,
    failed_ids,
    fill,
    get_page,
    ids,
    job_url,
    logged,
    messages,
    parse,
    post_forms,
    queue_url,
    submit,
    tenant_url,
)
from tests.contract.jobs import put
from vtrr_django.models import CompletedJob

pytestmark = both_engines

SEARCH = "?q=acme"


def after_login(client, url):
    """Send a form without a session, log in, and return the page that is then shown."""
    client.logout()
    [target] = parse_qs(urlsplit(client.post(url).url).query)["next"]
    client.force_login(client.user)
    response = client.get(target, follow=True)
    assert len(messages(response)) <= 1
    return parse(response)


def targets(page):
    """Return the URLs that a page's buttons post to."""
    forms = post_forms(page)
    buttons = [button for form in forms for button in form.select("button")]
    urls = [form.attrs.get("action", page.url) for form in forms]
    return urls + [button["formaction"] for button in buttons if "formaction" in button.attrs]


@pytest.fixture
def rows(queue, limits):
    """Three failed jobs of acme, on two pages. Another tenant has newer ones."""
    limits(history_per_page=2)
    found = add_failed("default", queue.name, 3)
    add_failed("default", queue.name, 3, partition_key="globex")
    return found


def listed(page):
    return page.texts(".field-job")


@pytest.mark.extended
def test_every_button_returns_to_its_page_after_a_login(queue, root):
    fill(queue, task_name=TASK)
    queue.pause("acme")
    urls = [
        queue_url(queue, "partition", key="acme"),
        tenant_url("acme"),
        queue_url(queue, q="acme"),
        queue_url(queue, "jobs", "scheduled", partition="acme"),
        queue_url(queue, "search", partition="acme"),
        queue_url(queue, "purge", key="acme"),
        queue_url(queue, "requeue"),
        queue_url(queue, "tasks"),
        queue_url(queue, "pause_task", task=TASK),
        *(job_url(queue, queue.jobs(state).jobs[0].id) for state in ("scheduled", "leased")),
    ]
    for url in urls:
        assert (found := targets(get_page(root, url)))
        assert {after_login(root, target).url for target in found} == {url}
    assert logged() == []


def test_a_confirmation_returns_to_the_list_after_a_login(queue, root, rows):
    retries = add_retries(queue, "acme")
    page = get_page(root, queue_url(queue, "retries", partition="acme"))
    confirmations = {
        page.url: parse(submit(root, page, "cancel", id=retries)),
        FAILED + SEARCH: parse(choose(root, "discard", SEARCH, rows)),
    }
    for url, confirmation in confirmations.items():
        assert after_login(root, *targets(confirmation)).url == url


def test_no_other_button_is_suggested_if_the_url_is_too_long_to_return_to(queue, root):
    put(queue.engine, key := "顧" * 200)
    [target, *_] = targets(get_page(root, queue_url(queue, "partition", key=key)))

    page = after_login(root, target)

    assert len(target) < 100
    assert page.texts(".messagelist") == ["Nothing was changed. Go back to the page that you used."]


def test_the_search_is_kept_when_the_last_page_is_discarded(root, rows):
    response = submit(root, parse(choose(root, "discard", f"{SEARCH}&p=2", rows[:1])))

    page = parse(root.get(response.url, follow=True))

    assert listed(page) == [rows[2].id, rows[1].id]
    assert page.texts(".messagelist") == ["Discarded 1 failed job."]


def test_the_search_is_kept_on_a_jobs_page(queue, root, rows):
    job = get_page(root, get_page(root, FAILED + SEARCH).select("#result_list a")[0]["href"])
    assert FAILED + SEARCH in job.one(".breadcrumbs").urls
    assert after_login(root, *targets(job)).url == job.url

    [form] = post_forms(job)
    confirmation = parse(root.post(job.url, form.fields | {"action": "discard"}))
    assert confirmation.links["No, take me back"] == job.url
    assert FAILED + SEARCH in confirmation.one(".breadcrumbs").urls

    assert submit(root, confirmation).url == FAILED + SEARCH
    assert failed_ids() & ids(rows) == ids(rows[:2])
    assert root.get(job.url).url == FAILED + SEARCH


def test_the_search_is_kept_on_a_completed_jobs_page(queue, root):
    add(CompletedJob, "default", queue.name)
    job = get_page(root, get_page(root, COMPLETED + SEARCH).select("#result_list a")[0]["href"])
    assert COMPLETED + SEARCH in job.one(".breadcrumbs").urls
