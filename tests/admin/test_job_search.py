"""Finding jobs by task, argument or ID, and the arguments in lists."""

import json

import pytest
from django.db import connections

from tests.admin.helpers import (
    COMPLETED,
    FAILED,
    PERMISSIONS,
    VIEW_PERMISSIONS,
    add,
    both_engines,
    confirm_run,
    fill,
    get_page,
    logged,
    parse,
    queue_url,
    submit,
)
from tests.admin.html import numbers
from tests.contract.jobs import drain, put
from tests.contract.rows_read import rows_read
from tests.contract.stores import SQL_STORES
from vtrr_django.domain.job.celery_ids import converted_job_id
from vtrr_django.models import CompletedJob
from vtrr_django.models.tables import COMPLETED as TABLE

pytestmark = pytest.mark.stores("sqlite")


def payload(*args, options=None, **kwargs):
    return json.dumps({"args": args, "kwargs": kwargs, "options": options or {}})


def search(client, queue, q, **query):
    return get_page(client, queue_url(queue, "search", **{"partition": "acme", "q": q} | query))


def found(page):
    return page.texts("tbody .vtrr-id")


def hide_password(task_name, args, kwargs):
    if args == ["unexpected"]:
        raise ValueError
    return args, kwargs | ({"password": "***"} if "password" in kwargs else {})


@both_engines
def test_a_tenants_jobs_are_found_in_every_state(queue, root):
    fill(queue, payload=payload(42), task_name="shop.Convert")
    for key, value, task in (("acme", 142, "shop.Convert"), ("acme", 42, "x"), ("other", 42, "x")):
        put(queue.engine, key, payload=payload(value), task_name=task)
    page = search(root, queue, "42", task=" convert")
    assert sorted(page.texts("tbody .vtrr-state")) == [
        *("Completed", "Failed", "Ready", "Running", "Scheduled")
    ]
    for link in page.select("tbody .vtrr-id a"):
        assert link.text in get_page(root, link["href"]).one(".vtrr-pairs").text
    counts = [len(found(search(root, queue, "42", partition=key))) for key in ("acme ", "")]
    assert counts == [6, 7]
    assert len(found(search(root, queue, ""))) == 7


@both_engines
def test_the_state_filter_applies_to_arguments_and_ids(queue, root):
    fill(queue, payload=payload(42))
    options = search(root, queue, "42").select("#vtrr-state option")[1:]
    assert len(options) == 5
    for option, other in zip(options, [*options[1:], options[0]], strict=True):
        page = search(root, queue, "42", state=option["value"])
        assert page.texts("tbody .vtrr-state") == [option.text]
        assert page.one("option", selected="").text == option.text
        [job_id] = found(page)
        assert found(search(root, queue, job_id, state=option["value"])) == [job_id]
        assert found(search(root, queue, job_id, state=other["value"])) == []


def test_the_next_page_keeps_the_state_filter(queue, root, limits):
    limits(search_page=2, search_pages=1)
    put(queue.engine, *["acme"] * 3)
    link = search(root, queue, "", partition="", state="ready").one("a", rel="next")
    page = get_page(root, link["href"])
    assert (len(found(page)), page.one("option", selected="").text) == (1, "Ready")


@both_engines
def test_waiting_jobs_can_be_run_and_cancelled(queue, root):
    fill(queue, payload=payload(42))
    ready, scheduled = (queue.jobs(state).jobs[0].id for state in ("ready", "scheduled"))
    page = search(root, queue, "42")
    assert {box["value"] for box in page.select("tbody input")} == {ready, scheduled}

    form = page.one("#content form", method="post")
    run_url = form.select("button")[0]["formaction"]
    confirmation = parse(root.post(run_url, form.fields | {"id": scheduled}))
    assert confirm_run(root, confirmation).url == page.url
    confirmation = parse(submit(root, page, "cancel", id=[ready, scheduled]))
    assert submit(root, confirmation).url == page.url

    assert [message.split(".")[0] for message in logged()] == [
        *("Ended the delay of 1 job", "Cancelled 2 jobs")
    ]
    assert get_page(root, page.url).select("#content table input") == []


def test_actions_need_their_permissions(queue, staff):
    fill(queue)
    for permissions, buttons in [
        ([], []),
        (["steer_queues"], ["Run selected jobs now"]),
        (["purge_queues"], ["Cancel selected jobs…"]),
    ]:
        page = search(staff("view_queuestate", *permissions), queue, "")
        assert page.texts(".vtrr-buttons button") == buttons
        assert bool(page.select("tbody input")) == bool(buttons)


@pytest.mark.extended
def test_what_matches_a_value(queue, root):
    values = {
        "number": payload(42),
        "text": payload("42"),
        "named": payload(7, document_id=42),
        "other name": payload(user_id=42),
        "nested": payload({"rows": [{"document_id": "42"}]}),
        "path": payload("uploads/Doc_42.PDF"),
        "others": payload(
            142, 0.42, "420 a42 10:42 42.50", True, options={"context": 42}, **{"42": None}
        ),
        "unicode": payload("Straße 100%", "年度報告書", "a=b"),
        "corrupt": "42{",
    }
    for name, text in values.items():
        put(queue.engine, "acme", id=name, payload=text)
    document = {"number", "text", "named", "nested", "path"}
    for texts, expected in [
        (["42", " #42 ", '"42"'], {*document, "other name"}),
        (["document_id=42", 'document_id = "42"'], document),
        (["doc_42.pdf", ".pdf", "uploads/"], {"path"}),
        (["0.42", "True", "true"], {"others"}),
        (["STRASSE", "100%", "報告", "a=b"], {"unicode"}),
        (["4", "args", ".*", "%%", "(", '"', "\0"], set()),
    ]:
        for text in texts:
            assert set(found(search(root, queue, text))) == expected, text


@pytest.mark.extended
def test_hidden_values_are_neither_found_nor_listed(queue, root, staff, settings, caplog):
    settings.VTRR |= {"REDACT": hide_password}
    fill(queue, payload=payload("visible", password="hunter2"))
    put(queue.engine, "acme", "acme", payload=payload("unexpected"))
    page = search(root, queue, "visible")
    assert (len(found(page)), numbers(page.one(".vtrr-note").text)) == (5, [2])
    assert len(caplog.records) == 1
    for text in ("hunter2", "password=hunter2", "unexpected"):
        assert found(search(root, queue, text)) == []
    viewer = staff(*PERMISSIONS - {"see_payloads"})
    assert found(search(viewer, queue, "visible")) == []

    lists = [queue_url(queue, "jobs", state) for state in ("ready", "scheduled", "leased")]
    for url in (*lists, FAILED, COMPLETED, queue_url(queue, "search", partition="acme")):
        page = get_page(root, url)
        assert '"visible", password="***"' in page.texts(".vtrr-reason")
        assert "hunter2" not in page.html
        assert "unexpected" not in page.html
        assert "visible" not in get_page(viewer, url).one("#content").text


def test_long_arguments_are_shortened(queue, root):
    for text in (payload(*["x" * 100] * 100), payload("x" * 100_000)):
        put(queue.engine, "acme", payload=text)
        add(CompletedJob, "default", queue.name, payload=text)
    for url in (queue_url(queue, "jobs", "ready"), COMPLETED):
        too_large, shortened = sorted(get_page(root, url).texts(".vtrr-reason"), key=len)
        assert ("x" in too_large, len(shortened)) == (False, 121)


def test_ids_are_found_without_the_tenant_or_the_permission(queue, staff):
    message = {"celery": json.dumps({"headers": {"id": "held", "parent_id": "parent"}})}
    ids = {
        "held": put(queue.engine, "acme", payload=payload(options=message)),
        "converted": put(queue.engine, "acme", msg_id="celery/converted"),
        "unique": put(queue.engine, "acme", id=converted_job_id("unique")),
        "order-7": put(queue.engine, "acme", msg_id="order-7"),
        "job-1": put(queue.engine, "acme", id="job-1"),
        "parent": [],
    }
    drain(queue.engine)
    viewer = staff(*VIEW_PERMISSIONS)
    assert {text: found(search(viewer, queue, text, partition="")) for text in ids} == ids
    assert found(search(viewer, queue, "job-1", partition="other")) == []
    link = get_page(viewer, f"{COMPLETED}?q=held").one(".vtrr-listed a")["href"]
    assert found(get_page(viewer, link)) == ids["held"]


def test_the_history_needs_its_view_permission(queue, staff):
    fill(queue)
    viewer = staff("view_queuestate", "view_failedjob", "see_payloads")
    assert found(search(viewer, queue, "", state="completed")) == []
    page = search(viewer, queue, "")
    assert ("Completed" in page.texts("tbody .vtrr-state"), len(found(page))) == (False, 4)
    assert "Completed" in page.one(".vtrr-note").text


@pytest.mark.stores("sqlite", "redis", "postgres", "mariadb")
@pytest.mark.parametrize("key", ["acme", ""])
def test_a_search_that_is_cut_short_can_continue(queue, root, limits, key):
    limits(search_page=2, search_pages=2)
    ids = put(queue.engine, *["acme"] * 9, payload=payload(42))
    drain(queue.engine, 9)  # These get the same finish time.
    ids += put(queue.engine, *["acme"] * 5, payload=payload(42))
    pages = [search(root, queue, "42", partition=key)]
    assert numbers(pages[0].one(".vtrr-note").text) == [8]
    while more := pages[-1].select("a", rel="next"):
        pages.append(get_page(root, more[0]["href"]))
    assert [len(found(page)) for page in pages] == [8, 5, 1]
    assert sorted(job for page in pages for job in found(page)) == sorted(ids)
    assert found(search(root, queue, ids[0], partition=key)) == ids[:1]


@pytest.mark.parametrize("limit", [{"search_characters": 10}, {"search_matches": 2}])
def test_large_payloads_and_many_matches_end_a_search(queue, root, limits, limit):
    limits(search_page=2, **limit)
    put(queue.engine, *["acme"] * 5, payload=payload(42))
    page = search(root, queue, "42")
    assert (len(found(page)), len(page.select("a", rel="next"))) == (2, 1)


def test_invalid_parameters_are_reported(queue, root):
    for query in ({"completed": "x"}, {"ready": "x"}, {"partition": "a\0"}, {"state": "x"}):
        assert search(root, queue, "42", **query).select(".vtrr-trouble")


@pytest.mark.slow
@pytest.mark.stores(*SQL_STORES)
def test_a_search_of_a_million_jobs_reads_few_rows(store, queue, root):
    """The older half belongs to acme, and the oldest job to another tenant."""
    alias = queue.config.database
    add(CompletedJob, alias, queue.name, id="oldest", partition_key="quiet", payload=payload(42))
    add(CompletedJob, alias, queue.name, id="j", payload=payload(7))
    columns = {one.column for one in CompletedJob._meta.concrete_fields}
    same = ", ".join(columns - {"seq", "id", "partition_key", "completed_at"})
    with connections[alias].cursor() as cursor:
        changed = {
            "sqlite": "id || %s, datetime(completed_at, %s || ' seconds')",
            "postgresql": "id || %s, completed_at + %s * INTERVAL '1 second'",
            "mysql": "CONCAT(id, %s), completed_at + INTERVAL %s SECOND",
        }[cursor.db.vendor]
        for step in range(20):  # Each step doubles the jobs. Sixteen share each finish time.
            cursor.execute(
                f"INSERT INTO {TABLE} (id, completed_at, partition_key, {same}) "
                f"SELECT {changed}, %s, {same} FROM {TABLE} WHERE partition_key = 'acme'",
                [chr(ord("a") + step), 2**step // 16, "acme" if step < 19 else "newer"],
            )
        cursor.execute(f"ANALYZE {'TABLE' if cursor.db.vendor == 'mysql' else ''} {TABLE}")
    assert CompletedJob.objects.using(alias).count() > 1_000_000
    for key, scanned in (("acme", 20_000), ("newer", 20_000), ("quiet", 1), ("", 20_000)):
        with rows_read(alias) as statements:
            page = search(root, queue, "42", partition=key)
        assert found(page) == (["oldest"] if key == "quiet" else [])
        assert f" {scanned:,} job" in page.text
        assert sum(rows for rows, _ in statements) < 10 * scanned + 1000, key


def test_the_box_on_a_queues_page_finds_jobs(queue, root, settings):
    settings.TIME_ZONE = "Europe/Berlin"
    ids = put(queue.engine, "acme", payload=payload(42))
    form = get_page(root, queue_url(queue)).one("#partitions form", role="search")
    [button] = [one for one in form.select("button") if one.text == "Find jobs"]

    page = parse(root.get(button["formaction"], form.fields | {"q": "42"}))

    assert found(page) == ids
    assert "time zone Europe/Berlin" in page.text
