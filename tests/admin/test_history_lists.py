"""The lists of failed and completed jobs: filters, search and paging."""

from datetime import timedelta
from urllib.parse import urlencode

import pytest

from tests.admin.helpers import (
    COMPLETED,
    FAILED,
    NOW,
    add,
    add_failed,
    failed_ids,
    get_page,
    history_url,
    ids,
    on_databases,
    run,
)
from tests.admin.html import numbers
from vtrr_django import get_queue
from vtrr_django.domain.job.msg_ids import identity
from vtrr_django.models import (
    CompletedJob,
    FailedJob,
)


def job_ids(page):
    return page.texts("#result_list .field-job")


def assert_lists(client, base, expected):
    """Check which rows each query string lists, in order."""
    for query, rows in expected.items():
        assert job_ids(get_page(client, f"{base}?{query}")) == [row.id for row in rows], query


@pytest.mark.extended
@on_databases(slow=True)
def test_filters(alias, root):
    [plain] = add_failed(alias, "one")
    [other] = add_failed(alias, "two", parent_id=plain.id, error_class="shop.Other")
    [task] = add_failed(alias, "one", task_name="shop.resize", partition_key="globex")
    [blank] = add_failed(alias, "one", partition_key="", error_class="")
    [old] = add_failed(alias, "one", failed_at=NOW - timedelta(days=40))
    october = "failed_at__year=2026&failed_at__month=10"

    expected = {
        "": [old, blank, task, other, plain],
        "queue=two": [other],
        "queue=nobody's": [],
        "task=shop.resize": [task],
        "task=shop.resize&queue=two": [],
        "partition=globex": [task],
        "partition=": [blank],
        "error_class=shop.Other": [other],
        "error_class=": [blank],
        f"parent={plain.id}": [other],
        "failed_at__lt=2026-11-01": [old],
        "failed_at__gte=2026-11-01T00:00:00%2B00:00&queue=one": [blank, task, plain],
        f"{october}&task=shop.resize": [],
        f"{october}&partition=acme": [old],
        f"{october}&failed_at__day=21": [old],
        f"{october}&failed_at__day=22&queue=one": [],
    }
    assert_lists(root, FAILED, expected)


@pytest.mark.extended
@on_databases(slow=True)
def test_search(alias, root):
    [plain] = add_failed(alias, "one")
    [named] = add_failed(alias, "two", msg_id="upload 17")
    [tenant] = add_failed(alias, "two", partition_key=plain.id)
    [task] = add_failed(alias, "one", task_name="shop.tasks.Resize")

    expected = {
        f"q=+{plain.id}+": [tenant, plain],
        f"q={plain.id}&queue=one": [plain],
        "q=+upload+17%09": [named],
        "q=upload&queue=two&task=shop.tasks.upload": [tenant, named],
        "q=+resize%09": [task],
        "q=resize&queue=two": [],
        f"q={'x' * 2000}": [],
        "q=%00": [task, tenant, named, plain],
    }
    assert_lists(root, FAILED, expected)


@pytest.mark.extended
@on_databases()
def test_search_by_a_msg_id_that_tenants_share(alias, root):
    def add_job(tenant, text):
        return add_failed(alias, "one", partition_key=tenant, msg_id=identity(tenant, text))[0]

    long = "x" * 254
    acme, globex = add_job("acme", "a.pdf"), add_job("globex", "a.pdf")
    first, _, _ = add_job("acme", f"{long}1"), add_job("acme", f"{long}2"), add_job("x", "a.pdf/1")
    expected = {"q=a.pdf": [globex, acme], "q=a.pdf&partition=acme": [acme], f"q={long}1": [first]}
    assert_lists(root, FAILED, expected)
    page = get_page(root, history_url(acme, "change"))
    assert ("a.pdf" in page.text, "vtrr-tenant/" in page.text) == (True, False)


@pytest.mark.extended
@on_databases()
def test_search_by_error_class(alias, root):
    [value] = add_failed(alias, "one", error_class="builtins.ValueError", partition_key="lib")
    [http] = add_failed(alias, "two", error_class="urllib3.exceptions.HTTPError")
    [task] = add_failed(alias, "one", task_name="s3.http_get", error_class="shop.Überlauf")

    expected = {
        "q=+valueERROR+": [value],
        "q=builtins.ValueError": [value],
        "q=urllib3.HTTPError": [http],
        "q=urllib3.ValueError": [],
        "q=http": [task, http],
        "q=Error&queue=two": [http],
        "q=Überlauf": [task],
        "q=%25": [],
        "q=lib": [value],  # A tenant key takes precedence.
        "q=3": [],  # A number is a key, even if that tenant has no failed jobs left.
    }
    assert_lists(root, FAILED, expected)
    run(root, "discard", "?q=valueerror")
    assert failed_ids(alias) == ids([http, task])


@on_databases(slow=True)
def test_completed_jobs_are_filtered_and_searched(alias, root):
    [old] = add(CompletedJob, alias, "one", completed_at=NOW - timedelta(days=400))
    [first] = add(CompletedJob, alias, "one", partition_key="Acme ")
    [second] = add(CompletedJob, alias, "two", task_name="shop.Resize", parent_id=old.id)

    expected = {
        "completed_at__year=2026": [second, first],
        "partition=acme&queue=one": [old],
        f"task=shop.Resize&parent={old.id}": [second],
        "q=resize": [second],
    }
    assert_lists(root, COMPLETED, expected)


def test_filter_choices(settings, root, limits):
    limits(filter_choices=10_000)  # The list includes the tasks that earlier tests registered.
    settings.VTRR = {"QUEUES": {"admin-filters": {}, "two": {}}}
    [row] = add_failed("default", "legacy")
    add_failed("default", "two", error_class="")

    @get_queue("admin-filters").task
    def never_run(self): ...

    def choices(query=""):
        return set(get_page(root, FAILED + query).one("#changelist-filter").urls)

    task = urlencode({"task": never_run.name})
    assert choices() >= {
        *("?queue=admin-filters", "?queue=two", "?queue=legacy", f"?{task}"),
        *("?task=shop.tasks.upload", "?error_class=shop.Broken", "?error_class="),
    }
    assert f"?queue=admin-filters&{task}" in choices("?queue=admin-filters")
    assert f"?queue=two&{task}" not in choices("?queue=two")
    assert_lists(root, FAILED, {"queue=legacy": [row]})


def test_invalid_query_redirects_to_the_whole_list(alias, root):
    add_failed(alias, "one")
    for query in (
        *("failed_at__year=9999", "failed_at__year=x", "failed_at__month=5"),
        "failed_at__year=2026&failed_at__day=5",
        "failed_at__year=2026&failed_at__month=2&failed_at__day=30",
        *("failed_at__gte=yesterday", "failed_at__gte=0001-01-01"),
        "failed_at__lt=9999-12-31T23:59:59%2B00:00",
        *("before=x", "before=-1", f"before={'9' * 20}", "before=5~x", "before=5~0001-01-01"),
        *("queue=%00", "queue=one&before=5"),
    ):
        assert root.get(f"{FAILED}?{query}").get("Location") == f"{FAILED}?e=1", query


def test_list_cannot_be_sorted(alias, root):
    rows = add_failed(alias, "one", 2)

    assert_lists(root, FAILED, dict.fromkeys(("o=1", "o=-2.9.x"), rows[::-1]))
    assert not get_page(root, FAILED).select(".sortable")


def test_list_has_fifty_rows_per_page(alias, root):
    assert_lists(root, FAILED, {"p=2": add_failed(alias, "one", 51)[:1]})


@pytest.fixture
def small_windows(limits):
    """List three rows at a time, and scan three rows for a filter that has no index."""
    limits(history_listed=3, history_scanned={FailedJob: 3}, history_looked_up=3)


def older_links(page):
    return [link["href"] for link in page.select(".vtrr-listed a") if "before=" in link["href"]]


def windows(client, query):
    """Follow the links to older rows, and return the ids on each page."""
    found = []
    for _ in range(10):
        page = get_page(client, FAILED + query)
        found.append(job_ids(page))
        if not older_links(page):
            return found
        [query] = older_links(page)
    raise AssertionError(f"The list doesn't end: {found}")


@pytest.mark.extended
@on_databases(slow=True)
@pytest.mark.parametrize("query", ["", "?queue=one", "?failed_at__year=2026", "?q=acme"])
def test_older_rows_are_reached_through_links(alias, root, small_windows, query):
    expected = []
    for n in range(6):
        queue = "one" if n % 2 or "queue" in query else "two"
        # The rows on both sides of the page break have the same timestamp.
        [row] = add_failed(alias, queue, failed_at=NOW + timedelta(hours=n // 2))
        expected.insert(0, row.id)

    assert windows(root, query) == [expected[:3], expected[3:]]


def test_only_page_links_keep_the_position(alias, root, small_windows, limits):
    limits(history_per_page=2)
    rows = add_failed(alias, "one", 6)
    first = get_page(root, FAILED)
    assert 3 in numbers(first.one(".vtrr-listed").text)

    page = get_page(root, FAILED + older_links(first)[0])

    assert job_ids(get_page(root, FAILED + page.links["2"])) == [rows[0].id]
    assert (page.links["one"], page.one(".vtrr-listed").urls) == ("?queue=one", ["?"])
    assert "before" not in page.one("#changelist-search").fields
    # Both have three rows, but on the first page "select all" also covers unlisted ones.
    assert first.one(".actions .question").text != page.one(".actions .question").text


@pytest.mark.extended
@on_databases(slow=True)
def test_filters_without_an_index_scan_a_few_rows_at_a_time(alias, root, small_windows):
    rare = {"task_name": "rare", "error_class": "Odd", "failed_at": NOW.replace(year=2024)}
    first, _, second, third = [
        add_failed(alias, "one", parent_id="order-1", **fields)[0].id
        for fields in (rare, {}, rare, rare)
    ]
    add_failed(alias, "one", partition_key="globex")

    for query in (
        *("?task=rare&queue=one", "?q=rare", "?error_class=Odd", "?partition=acme&q=rare"),
        *("?partition=acme&queue=one&error_class=Odd", "?partition=acme&failed_at__year=2024"),
        *("?q=odd", "?q=odd&partition=acme"),
        *("?parent=order-1&task=rare", "?q=acme&task=rare", "?q=acme&failed_at__year=2024"),
    ):
        newer, older = windows(root, query)
        assert newer + older == [third, second, first], query


@pytest.mark.extended
def test_date_hierarchy_covers_the_range_of_the_history(alias, root):
    add_failed(alias, "one", failed_at=NOW.replace(2024, 12, 31))
    add_failed(alias, "two", failed_at=NOW.replace(2026, 3, 5))

    def links(query):
        return {
            a.text: a.attrs.get("href")
            for a in get_page(root, FAILED + query).select(".toplinks a")
        }

    years = links("?q=acme")
    assert list(years) == ["2024", "2025", "2026"]
    months = links(years["2026"])
    assert list(months)[1:] == ["January 2026", "February 2026", "March 2026"]
    days = links(months["February 2026"])
    assert list(days)[1:] == [f"February {n}" for n in range(1, 29)]
    back = links(days["February 27"])["\u2039 February 2026"]
    assert back == "?failed_at__month=2&failed_at__year=2026&q=acme"
    assert list(links("?queue=two")) == ["\u2039 2026", "March 5"]
    assert links("?queue=unknown") == {}


@pytest.mark.extended
@on_databases(slow=True)
def test_history_of_many_queues(alias, root, limits):
    rows = [row for n in range(25) for row in add_failed(alias, f"q{n:02}")]
    for merged in (30, 10):
        limits(history_queues_merged=merged)
        assert_lists(root, FAILED, {"failed_at__year=2026": rows[::-1]})

    limits(history_queues=10)
    urls = [url for url in get_page(root, FAILED).urls if url.startswith("?queue=q")]
    assert urls == [f"?queue={row.queue}" for row in rows[:10]]


@pytest.mark.service("postgres")
@pytest.mark.django_db(databases=["default", "postgres"])
def test_queue_filter_selects_the_database(settings, root):
    settings.VTRR = {"QUEUES": {"orders": {}, "uploads": {"DATABASE": "postgres"}}}
    [local], [remote] = add_failed("default", "orders"), add_failed("postgres", "uploads")

    page = get_page(root, FAILED)
    assert job_ids(page) == [local.id]
    assert "uploads" in page.one(".vtrr-listed").text
    page = get_page(root, FAILED + page.links["uploads"])
    assert job_ids(page) == [remote.id]
    assert remote.id in get_page(root, page.one("#result_list tbody a")["href"]).text


@pytest.mark.extended
def test_lists_without_time_zone_support(alias, settings, root, small_windows):
    settings.USE_TZ = False
    columns = ("failed_at", "created_at", "ready_at", "claimed_at")
    fields = dict.fromkeys(columns, NOW.replace(tzinfo=None))
    rows = add_failed(alias, "one", 2, **fields) + add_failed(alias, "two", 2, **fields)

    for query in ("?failed_at__year=2026", "?failed_at__gte=2026-03-05T00:00:00%2B00:00"):
        newer, older = windows(root, query)
        assert newer + older == [row.id for row in reversed(rows)]


def test_job_page_is_headed_by_the_task(alias, root):
    [row] = add_failed(alias, "one")
    page = get_page(root, history_url(row))
    assert page.one(".vtrr h1").text == row.task_name
    assert page.one(".vtrr-of").text == f"Failed job {row.id}"
