"""Untrusted names and texts on every page. ``parse()`` fails if they turn into markup."""

import json
from urllib.parse import urlencode

import pytest

from tests.admin.helpers import (
    FAILED,
    action_url,
    add_failed,
    add_retries,
    all_urls,
    choose,
    fill,
    get_page,
    history_url,
    job_url,
    parse,
    post_forms,
    queue_url,
    start,
    submit,
)
from tests.admin.html import numbers
from tests.contract.jobs import put
from vtrr_django.models import (
    FailedJob,
    QueueSample,
)

pytestmark = pytest.mark.stores("sqlite")

# It breaks out of text and of both kinds of attribute, and is short enough to be shown in full.
MARKUP = "'onx='\"ony=\"></pre><img/onerror=x>{{7}}"


@pytest.mark.parametrize(
    "text", [MARKUP, f"javascript:{MARKUP}\u202e{'x' * 99}{MARKUP}"], ids=["short", "truncated"]
)
@pytest.mark.extended
def test_untrusted_text_is_escaped_on_every_page(queue, root, small_chunks, text):
    payload = json.dumps({"args": [text], "kwargs": {text: 1}})
    add_retries(queue, text, reason=text, task_name=text, payload=payload)
    fill(queue, text, text, text, task_name=text, payload=payload, parent_id=MARKUP)
    FailedJob.objects.update(traceback=text, error_class=text, msg_id=text)
    rows = add_failed("default", queue.name, id=MARKUP, task_name=text, parent_id=f"p{MARKUP}")
    add_failed("default", queue.name, 2, partition_key=text)
    add_failed("default", MARKUP)
    [live] = put(queue.engine, text, id=f"l{MARKUP}", given_id=True, msg_id=text)
    put(queue.engine, "other")
    QueueSample.objects.update(ready=1, waiting=json.dumps({text: 1}))
    query = "?" + urlencode({"partition": text, "q": text})

    root.post(action_url(queue, "pause"), {"partition": text})
    page = get_page(root, queue_url(queue))
    for part in (".messagelist", ".vtrr-note", ".vtrr-sortable"):
        assert text[:20] in page.one(part).text
    assert sum(text[:20] in chart for chart in page.texts("figure")) == 3

    parse(
        root.post(action_url(queue, "configure"), {"partition": text, "share": text}, follow=True)
    )
    parse(root.post(action_url(queue, "pause_task"), {"task": text}, follow=True))
    get_page(root, start(root, "copy", query).url)
    start(root, "copy", rows=rows)
    parse(choose(root, "copy"))
    get_page(root, job_url(queue, f"x{MARKUP}"), 404)
    for url in [
        *all_urls(queue),
        "/admin/",
        FAILED + query,
        queue_url(queue, q=text),
        queue_url(queue, "purge", key=text),
        queue_url(queue, "erase", key=text),
        *(queue_url(queue, name, task=text) for name in ("pause_task", "purge_task")),
        queue_url(queue, "jobs", "ready", partition=text, after=text),
        queue_url(queue, "retries", partition=text, task=text),
        queue_url(queue, "run_retries", partition=text, task=text),
        job_url(queue, live),
        history_url(rows[0]),
        history_url(rows[0], "history"),
    ]:
        page = get_page(root, url)
        assert all("csrfmiddlewaretoken" in form.fields for form in post_forms(page)), url


@pytest.mark.extended
def test_long_names_are_truncated_and_have_a_tooltip(queue, root):
    tenant, worker = "k" * 255, "w" * 255
    fill(queue, tenant, worker)

    for url in (queue_url(queue), job_url(queue, queue.jobs("leased").jobs[0].id)):
        page = get_page(root, url)
        for name in (tenant, worker):
            assert name not in " ".join(page.texts("table"))
            assert page.select("bdi", title=name, dir="auto")


def test_long_texts_are_truncated(queue, root):
    [live] = put(queue.engine, "acme", payload=json.dumps({"args": ["y" * 150_000], "kwargs": {}}))
    [row] = add_failed("default", queue.name, traceback="y" * 201_000)

    assert 100_000 < len(get_page(root, job_url(queue, live)).one("pre").text) < 100_100
    traceback = max(get_page(root, history_url(row)).texts("pre"), key=len)
    assert len(traceback) < 200_100
    assert numbers(traceback) == [1000]


def test_links_work_for_any_job_id(queue, root):
    job_ids = [".", "..", "a/b?c#d%2F_2E'&\"><"]
    for job_id in job_ids:
        put(queue.engine, "acme", id=job_id, given_id=True)
    links = get_page(root, queue_url(queue, "jobs", "ready")).links

    for job_id in job_ids:
        assert not {".", ".."} & set(links[job_id].split("/"))
        submit(root, get_page(root, links[job_id]), "cancel")
        assert queue.job(job_id) is None
