"""Every tenant filter and search takes the name that the pages show."""

from unittest.mock import Mock
from urllib.parse import urlencode

import pytest

from tests.admin.helpers import (
    COMPLETED,
    FAILED,
    add,
    add_failed,
    add_retries,
    both_engines,
    choose,
    confirm_run,
    error_message,
    failed_ids,
    get_page,
    ids,
    lookup_url,
    messages,
    parse,
    queue_url,
    submit,
    tenant_url,
)
from tests.admin.test_history_lists import assert_lists, job_ids
from tests.admin.test_retries import find_all, scheduled
from tests.contract.jobs import put
from tests.contract.stores import every_store
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models import BulkAction, CompletedJob

pytestmark = pytest.mark.stores("sqlite")

NAMES = {"42": "Big Corp", "7": "42", "8": "Twin", "9": "twin", "a (b)": "Odd (EU)"}
each_spelling = pytest.mark.parametrize("typed", [" big corp ", "Big Corp (42)"])


@pytest.fixture(autouse=True)
def calls(queue, settings):
    """The keys of each call of TENANT_NAMES."""
    made = []
    settings.VTRR |= {"TENANT_NAMES": lambda keys: made.append(keys) or NAMES}
    return made


def live_lists(queue, typed):
    pages = [("jobs", "scheduled"), ("retries",), ("search",)]
    return [queue_url(queue, *page, partition=typed) for page in pages]


@both_engines
@each_spelling
def test_waiting_jobs_are_filtered_by_name(queue, root, typed):
    own, other = add_retries(queue, "42", "7")

    for url in live_lists(queue, typed):
        page = get_page(root, url)
        assert (page.texts(".vtrr-id"), page.texts(".vtrr-note")) == ([own], [])
        assert page.one("#vtrr-partition")["value"] == "42"
        assert not [link for link in page.one("#vtrr-page").urls if "corp" in link.lower()]
    confirm_run(root, find_all(root, queue, partition=typed))
    assert scheduled(queue) == {other}


@pytest.mark.parametrize("typed", ["big corp", "42"])
def test_a_tenant_in_the_place_of_an_argument_leads_to_its_jobs(queue, root, typed):
    own, _ = put(queue.engine, "42", "7")

    [link] = get_page(root, queue_url(queue, "search", q=typed)).one(".vtrr-note").urls

    assert get_page(root, link).texts(".vtrr-id") == [own]


@pytest.mark.stores("redis")
def test_scheduled_jobs_behind_those_of_another_tenant_are_on_the_first_page(queue, root):
    put(queue.engine, *["7"] * 2100, delay=60)
    own = put(queue.engine, "42", delay=120)

    page = get_page(root, queue_url(queue, "jobs", "scheduled", partition="42"))

    assert page.texts(".vtrr-id") == own


def test_batches_are_filtered_by_name(queue, root):
    for key in ("42", "7"):
        with queue.batch(partition_key=key, name=f"Import {key}"):
            queue.put_each("import", [(key, {})])

    text = get_page(root, queue_url(queue, "batches", partition="big corp")).text

    assert ("Import 42" in text, "Import 7" in text) == (True, False)


@every_store
@each_spelling
@pytest.mark.parametrize("parameter", ["q", "partition"])
def test_the_history_is_searched_by_name(queue, root, typed, parameter):
    alias, query = queue.config.database, urlencode({"queue": queue.name, parameter: typed})
    failed = add_failed(alias, queue.name, partition_key="42")
    completed = add(CompletedJob, alias, queue.name, partition_key="42")
    others = add_failed(alias, queue.name, id="42", partition_key="7", reason="Big Corp (42)")

    assert_lists(root, FAILED, {query: failed})
    assert_lists(root, COMPLETED, {query: completed})
    link = get_page(root, f"{FAILED}?{query}").links["shop.Broken"]
    assert link == f"?error_class=shop.Broken&partition=42&queue={queue.name}"
    submit(root, parse(choose(root, "discard", f"?{query}")))
    assert failed_ids(alias) == ids(others)
    assert BulkAction.objects.using(alias).get().selection["partition"] == "42"


def test_errors_can_be_searched_for_a_tenants_name(queue, root):
    add_failed("default", queue.name, partition_key="42")
    [other] = add_failed("default", queue.name, reason="Big Corp is down")
    page = get_page(root, f"{FAILED}?q=Big+Corp")
    assert page.one("#vtrr-requeue")["action"] == "?partition=42"
    link = page.links["Search error messages instead"]
    assert job_ids(get_page(root, FAILED + link)) == [other.id]


@pytest.mark.parametrize(("typed", "key"), [("Odd (EU) (a (b))", "a (b)"), ('No tenant ("")', "")])
def test_a_name_and_key_are_found_as_they_are_shown(queue, root, limits, typed, key):
    job_id, *_ = put(queue.engine, key, "42", "42")
    if key:
        limits(tenants=1, lookup_tenants=1)

    jobs = get_page(root, queue_url(queue, "jobs", "ready", partition=typed))
    assert jobs.texts(".vtrr-id") == [job_id]
    row = get_page(root, queue_url(queue, q=typed)).one("#partitions tbody th")
    assert row.urls == [queue_url(queue, "partition", key=key)]
    assert root.get(lookup_url(typed)).url == tenant_url(key)


def test_a_long_name_is_found_as_it_is_shortened(queue, root, settings):
    settings.VTRR |= {"TENANT_NAMES": {"42": "Big Corp" * 10}}
    job_ids = put(queue.engine, "42")
    shown = get_page(root, queue_url(queue)).texts("#partitions tbody bdi")[0]
    for typed in (shown, f"{shown} (42)"):
        page = get_page(root, queue_url(queue, "jobs", "ready", partition=typed))
        assert page.texts(".vtrr-id") == job_ids


@both_engines
def test_a_key_wins_over_a_name_and_loads_no_other_names(queue, root, calls):
    own, _ = add_retries(queue, "42", "7")
    add_failed("default", queue.name, partition_key="7")

    for url in live_lists(queue, "42"):
        assert get_page(root, url).texts(".vtrr-id") == [own]
    assert_lists(root, FAILED, {"q=42": [], "partition=42": []})
    assert {key for keys in calls for key in keys} == {"42"}


@both_engines
def test_a_name_of_several_tenants_selects_nothing(queue, root):
    """One of them only has a waiting job, and the other only a failed one."""
    [retry] = add_retries(queue, "8")
    add_failed("default", queue.name, partition_key="9", reason="Twin")

    for url in (*live_lists(queue, "Twin"), f"{FAILED}?q=Twin", f"{FAILED}?partition=Twin"):
        page = get_page(root, url)
        choices = page.one(".vtrr-trouble").text.rpartition(": ")[2]
        assert page.texts(".vtrr-id") == job_ids(page) == []
    assert "Twin" in error_message(root.post(queue_url(queue, "run_retries", partition="Twin")))
    for query in ("?q=Twin", "?partition=Twin"):
        assert messages(choose(root, "discard", query)) == [("info",)]
    assert get_page(root, lookup_url("Twin")).one(".vtrr-matches").urls == [*map(tenant_url, "89")]
    pasted = queue_url(queue, "retries", partition=choices.split(", ")[0])
    assert get_page(root, pasted).texts(".vtrr-id") == [retry]


def test_a_mapping_names_tenants_that_the_queue_does_not_know(queue, root, settings):
    settings.VTRR |= {"TENANT_NAMES": {42: "Big Corp", 7: "42"}}
    put(queue.engine, "7")
    for typed in ("Big Corp", "42"):
        page = get_page(root, queue_url(queue, "jobs", "ready", partition=typed))
        assert page.one("#vtrr-partition")["value"] == "42"


@pytest.mark.stores("redis")
def test_the_history_is_searched_while_the_store_is_down(queue, root, monkeypatch):
    rows = add_failed("default", queue.name, reason="too slow")
    down = Mock(side_effect=StoreUnavailable("Redis is down."))
    monkeypatch.setattr(queue.engine, "partitions", down)

    page = get_page(root, f"{FAILED}?q=slow")
    assert job_ids(page) == [rows[0].id]
    assert "Redis is down." in page.one(".vtrr-trouble").text
