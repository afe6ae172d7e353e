"""Selecting failed jobs for a bulk action, and the confirmation page."""

from datetime import timedelta

import pytest
from django.contrib.admin.models import LogEntry

from tests.admin.helpers import (
    BULK_ACTIONS,
    FAILED,
    NOW,
    RUN,
    add_failed,
    choose,
    confirmation,
    error_message,
    failed_ids,
    get_page,
    history_url,
    ids,
    live_ids,
    logged,
    messages,
    on_databases,
    parse,
    post_forms,
    run,
    submit,
)
from tests.admin.html import numbers

pytestmark = pytest.mark.extended


def total(page):
    [number] = numbers(page.one(".vtrr-bulk strong").text)
    return number


@on_databases(slow=True)
def test_confirmation_counts_jobs_per_queue_and_changes_nothing(alias, root):
    rows = add_failed(alias, "one", 3) + add_failed(alias, "two", 2)

    page = parse(choose(root, "discard", "?task=shop.tasks.upload"))

    assert total(page) == 5
    assert page.texts(".vtrr-pairs bdi") == ["one", "two"]
    assert page.texts(".vtrr-pairs td") == ["3", "2"]
    assert post_forms(page)[0].urls == [f"{FAILED}?task=shop.tasks.upload"]
    assert failed_ids(alias) == ids(rows)
    assert logged() == []


@pytest.mark.stores("sqlite", "redis")
def test_confirmation_describes_the_selected_jobs(queue, root, staff):
    payload = '{"args": ["a.pdf"], "kwargs": {}}'
    rows = add_failed("default", queue.name, 23, payload=payload)

    page = parse(choose(root, "discard", rows=rows[:22]))

    assert total(page) == 22
    assert page.texts(".vtrr-jobs tbody th") == [row.id for row in reversed(rows[:22])]
    cells = page.texts(".vtrr-jobs td")[:3]
    assert cells == ['shop.tasks.upload "a.pdf"', "acme", "shop.Broken it broke"]
    other = parse(choose(staff("view_failedjob", "requeue_jobs"), "discard", rows=rows[:1]))
    assert other.texts(".vtrr-jobs td") == ["shop.tasks.upload", "acme", "shop.Broken"]
    submit(root, page)
    assert failed_ids() == {rows[22].id}
    assert [row for row in rows if row.id in logged()[0]] == rows[:20]


@on_databases()
def test_select_all_combines_filters_and_search_across_pages(alias, root, limits):
    limits(history_per_page=2)
    fields = {"partition_key": "globex", "task_name": "shop.resize"}
    others = add_failed(alias, "one", task_name="shop.resize")
    add_failed(alias, "one", 3, **fields)
    others += add_failed(alias, "two", **fields) + add_failed(alias, "one", partition_key="globex")
    query = "?queue=one&task=shop.resize&q=globex&failed_at__year=2026"

    page = parse(choose(root, "discard", query))

    for value in ("shop.resize", "globex", "2026-01-01", "2027-01-01"):
        assert value in page.text
    assert messages(submit(root, page)) == [("success", 3)]
    assert failed_ids(alias) == ids(others)


@on_databases(slow=True)
def test_each_filter_protects_the_other_jobs(alias, root):
    others = []
    for query, fields in {
        "?partition=": {"partition_key": ""},
        "?error_class=": {"error_class": ""},
        "?task=shop.resize": {"task_name": "shop.resize"},
        "?parent=p-1": {"parent_id": "p-1"},
        "?failed_at__lt=2026-06-01": {"failed_at": NOW - timedelta(days=300)},
        "?failed_at__gte=2027-06-01": {"failed_at": NOW + timedelta(days=300)},
        "?q=resize": {"task_name": "shop.resize"},
        "?q=upload-17&queue=one": {"msg_id": "upload-17"},
    }.items():
        others += add_failed(alias, "one")
        add_failed(alias, "one", 2, **fields)

        assert run(root, "discard", query) == [("success", 2)], query
        assert failed_ids(alias) == ids(others), query


def test_empty_selection_needs_no_confirmation(alias, root):
    rows = add_failed(alias, "two")
    for query, selected in (("?queue=one", None), ("?queue=one", rows), ("", [])):
        assert messages(choose(root, "requeue", query, selected)) == [("info",)]


def test_missing_action_does_nothing(alias, root):
    [row] = add_failed(alias, "one")
    for index in ("0", "7", "x", "-1", ""):
        data = {"action": ["", ""], "_selected_action": row.pk, "index": index}
        assert messages(root.post(FAILED, data)) == [("warning",)]
    assert failed_ids() == {row.id}


def test_invalid_row_number_is_rejected(alias, root):
    for pk in ("x", "-1", "1.5", "9" * 30, "²", ""):
        assert root.post(FAILED, {"action": "discard", "_selected_action": pk}).status_code == 400


def test_invalid_filter_does_not_select_everything(alias, root):
    rows = add_failed(alias, "one")
    for query in (
        *("bogus=1", "queue=one&bogus=", "payload__contains=x", "q=%00", "queue=%00"),
        *("before=x", "before=1%20nonsense", "before=", "queue=one&before=5"),
        *("failed_at__gte=", "failed_at__lt=", "failed_at__year=", "completed_at__year=2026"),
    ):
        assert choose(root, "discard", f"?{query}").status_code == 400, query
    assert choose(root, "discard", "?bogus=1", rows).status_code == 400


def test_select_all_is_refused_after_an_invalid_filter(alias, root):
    rows = add_failed(alias, "one", 2)

    assert messages(root.get(f"{FAILED}?e=1")) == [("warning",)]
    assert messages(root.get(FAILED)) == []
    assert error_message(choose(root, "discard", "?e=1"))
    assert total(parse(choose(root, "discard", "?e=1", rows[:1]))) == 1


def test_sorting_and_paging_do_not_filter(alias, root):
    add_failed(alias, "one", 2)
    assert total(parse(choose(root, "discard", "?o=1&p=2&all=&_facets=True&before=1"))) == 2


def test_jobs_of_unconfigured_queues_are_skipped(alias, root):
    skipped = add_failed(alias, "legacy", 2)
    add_failed(alias, "one", 3)

    page = parse(choose(root, "requeue"))

    warning = page.one(".vtrr-trouble").text
    assert "legacy" in warning
    assert (total(page), numbers(warning)) == (3, [2])
    assert messages(submit(root, page)) == [("success", 3), ("error", 2)]
    assert "legacy" in error_message(choose(root, "discard"))
    assert failed_ids() == ids(skipped)


def test_skipped_jobs_are_not_listed_or_logged(alias, root):
    skipped, row = add_failed(alias, "legacy") + add_failed(alias, "one")

    page = parse(choose(root, "requeue", rows=[skipped, row]))
    submit(root, page)

    assert row.id in page.text
    assert skipped.id not in page.text
    assert failed_ids() == {skipped.id}
    assert logged(object_id=f"one:{row.id}")


def test_jobs_in_a_queues_previous_database_are_skipped(settings, root):
    settings.VTRR = {"QUEUES": {"here": {}, "moved": {"DATABASE": "new_db"}}}
    rows = add_failed("default", "moved")

    assert "new_db" in error_message(choose(root, "requeue"))
    assert failed_ids() == ids(rows)


def test_queue_must_be_configured_before_and_after_confirmation(alias, root, settings):
    rows = add_failed(alias, "legacy") + add_failed(alias, "one", 2)
    data = confirmation(root, "discard")
    settings.VTRR = {"QUEUES": {"legacy": {}}}

    assert messages(root.post(RUN, data)) == [("success", 0), ("error", 1), ("error", 2)]
    assert failed_ids() == ids(rows)
    assert run(root, "discard", "?queue=legacy") == [("success", 1)]


def test_buttons_on_a_failed_jobs_page_select_only_that_job(alias, root):
    other, row = add_failed(alias, "one", 2)
    page = get_page(root, history_url(row))
    assert tuple(one["value"] for one in page.select("button", name="action")) == BULK_ACTIONS

    [form] = post_forms(page)
    submit(root, parse(root.post(page.url, form.fields | {"action": "requeue"})))

    assert (failed_ids(), live_ids()) == ({other.id}, {row.id})


@pytest.mark.stores("sqlite")
def test_a_long_description_is_logged_with_an_ellipsis(queue, root):
    task = "x" * 250
    add_failed("default", queue.name, 2, task_name=task)
    run(root, "discard", f"?task={task}")
    title = LogEntry.objects.get(content_type__model="failedjob").object_repr
    assert (len(title), title[-2:]) == (200, "x…")
