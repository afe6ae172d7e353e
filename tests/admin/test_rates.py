"""Rates and throttles on the queue pages."""

import pytest

from tests.admin.helpers import (
    QUEUES,
    action_url,
    error_message,
    get_page,
    logged,
    queue_url,
    submit,
    tenant_stats,
)
from tests.contract.jobs import put
from vtrr_django import get_queue
from vtrr_django.queues.all_tenants import or_all

pytestmark = pytest.mark.stores("sqlite")


def facts(page):
    return dict(zip(page.texts(".vtrr-facts dt"), page.texts(".vtrr-facts dd"), strict=True))


@pytest.mark.extended
def test_set_and_reset_a_rate(make_queue, root):
    plans = {"acme": "1/m"}
    queue = make_queue(PARTITION_RATE=lambda key: plans.get(key))  # noqa: PLW0108
    url = queue_url(queue, "partition", key="acme")
    assert facts(get_page(root, url))["Rate"] == "1/m"

    submit(root, get_page(root, url), "configure", share="2")
    plans["acme"] = "2/m"
    submit(root, get_page(root, url), "configure", share="3")
    assert tenant_stats(queue).rate == "2/m"

    submit(root, get_page(root, url), "configure", rate=" 100 per Minute ")
    assert "100/m" in get_page(root, queue_url(queue, tab="fairness")).texts("#partitions td")
    assert "100/m" in logged()[-1]

    response = submit(root, get_page(root, url), "configure", rate="<b>fast</b>")
    assert "<b>fast</b>" in error_message(response)
    assert "<b>fast" not in get_page(root, url).html
    assert (tenant_stats(queue).rate, len(logged())) == ("100/m", 3)

    submit(root, get_page(root, url), "configure", rate="")
    assert (tenant_stats(queue).rate, len(logged())) == ("2/m", 4)


def test_idle_tenants_are_shown_although_a_function_fails(make_queue, root, settings):
    calls = []

    def rate(key):
        calls.append(key)
        raise RuntimeError("secret")

    queue = make_queue()
    put(queue.engine, "acme")
    queue.ack(*queue.lease())
    queue.measure()
    config = settings.VTRR["QUEUES"][queue.name]
    settings.VTRR = {
        "QUEUES": {queue.name: config | {"PARTITION_RATE": rate, "PARTITION_LIMIT": {"acme": 7}}}
    }
    assert "0 / 7" in get_page(root, queue_url(queue)).texts("#partitions td")
    assert calls == []
    page = get_page(root, queue_url(queue, "partition", key="acme"))
    assert facts(page)["Concurrency limit"] == "7"
    assert "PARTITION_RATE" in page.one(".vtrr-note").text
    assert "secret" not in page.html


def test_queue_page_names_the_queues_that_share_its_rate(db, settings, root):
    queues = {"ocr": {"RATE": "api"}, "scans": {"RATE": "api"}, "mails": {}}
    settings.VTRR = {"RATES": {"api": "5/s"}, "QUEUES": queues}
    assert facts(get_page(root, queue_url(get_queue("ocr"))))["Rate"] == "5/s shared with scans"


def test_queue_page_shows_until_when_its_rate_holds_jobs_back(make_queue, root):
    def times():
        page = get_page(root, queue_url(queue))
        return [one["datetime"] for one in page.select(".vtrr-note time")]

    queue = make_queue(RATE="1/h")
    put(queue.engine, "acme", "acme")
    assert times() == []
    assert queue.lease()
    assert times() == [queue.depth().available_at.isoformat()]
    queue.throttle(7200)
    assert times() == [queue.depth().throttled_until.isoformat()]


@pytest.mark.parametrize("key", [None, "acme"])
def test_end_a_throttle(make_queue, root, key):
    queue = make_queue(PARTITION_RATE="1/d")
    url = queue_url(queue, "partition", key=key) if key else QUEUES
    put(queue.engine, "acme")
    queue.throttle(3600, or_all(key))
    page = get_page(root, url)
    assert page.select(".vtrr-note time")

    submit(root, page, "resume")

    assert "throttle" in logged()[0]
    assert action_url(queue, "resume") not in get_page(root, url).html
    assert queue.lease()
