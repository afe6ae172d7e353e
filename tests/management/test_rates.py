"""Rates and throttles in the commands."""

import json

import pytest

from tests.contract.jobs import put
from tests.management.manage import call
from tests.management.output import error_of, line_with
from vtrr_django import ValidationError, get_queue
from vtrr_django.queues.all_tenants import or_all


@pytest.fixture
def ocr(db, settings):
    own = {"PARTITION_RATE": {"acme": "1/m"}, "PARTITION_LIMIT": {"acme": 3}}
    queues = {"ocr": {"RATE": "api", **own}, "scans": {"RATE": "api"}}
    settings.VTRR = {"RATES": {"api": "5/s"}, "QUEUES": queues}
    return get_queue("ocr")


def test_vtrr_share_sets_and_resets_a_rate(ocr, capsys):
    command = ("vtrr_share", "--queue=ocr", "--partition=acme")
    assert "limit 3, rate 1/m" in call(*command)
    assert capsys.readouterr().err == ""  # A tenant in the settings is not unknown.
    assert "rate" in error_of(*command, "--share=2", "--rate=fast")
    assert ocr.partitions() == []
    assert "rate 10/5s" in call(*command, "--rate=10 per 5 seconds")
    assert "rate 1/m" in call(*command, "--unset-rate")


@pytest.mark.parametrize(("rate", "spelling"), [("10.000/d", "10000/d"), ("1000/M", "1000/30d")])
def test_an_ambiguous_rate_is_refused(ocr, rate, spelling):
    command = ("vtrr_share", "--queue=ocr", "--partition=acme")
    assert spelling in error_of(*command, "--share=2", f"--rate={rate}")
    with pytest.raises(ValidationError, match=spelling):
        ocr.set_partition("acme", rate=rate)
    assert ocr.partitions() == []
    assert f"rate {spelling}" in call(*command, f"--rate={spelling}")


@pytest.mark.extended
def test_vtrr_stats_shows_rates_and_throttles(ocr):
    put(ocr.engine, "acme")
    ocr.set_partition("acme", rate="2/m")
    ocr.throttle(3600, "acme")
    out = call("vtrr_stats", "--queue=ocr", "--partitions")
    assert "scans" in line_with(out, "5/s")
    assert line_with(out, "2/m").endswith("rate limited")
    assert "'acme'" in line_with(out, "throttled until")
    [data] = json.loads(call("vtrr_stats", "--queue=ocr", "--partitions", "--json"))
    assert (data["rate"], data["state"]) == ("5/s", "rate_limited")
    assert data["partitions"][0]["state"] == "rate_limited"


def test_vtrr_resume_reports_the_throttles_that_remain(ocr):
    put(ocr.engine, "acme", "globex")
    ocr.set_partition("acme", rate="1/m")
    for key in (None, "acme", "globex"):
        ocr.throttle(3600, or_all(key))
    out = call("vtrr_resume", "--queue=ocr", "--partition=acme")
    assert "ocr" in line_with(out, "throttled until")
    assert "1/m" in out
    assert "Resumed" in out
    out = call("vtrr_resume", "--queue=ocr")
    assert "throttled" in line_with(out, "Some tenants")
    assert "Resumed" in out
    assert ("scans" in out) == get_queue("scans").depth().rate_limited
    assert [job.partition_key for job in ocr.lease(2)] == ["acme"]


def test_the_wait_after_a_large_job_is_shown_until_it_is_ended(transactional_db, settings):
    settings.VTRR = {"QUEUES": {"llm": {"RATE": "1/m by weight"}}}
    queue = get_queue("llm")
    put(queue.engine, "acme", weight=1000)
    assert "until" not in call("vtrr_stats")
    queue.lease()
    end = queue.depth().available_at
    assert f"until {end:%Y-%m-%d %H:%M:%S}" in call("vtrr_stats")
    [data] = json.loads(call("vtrr_stats", "--json"))
    assert data["rate_limited_until"].startswith(f"{end:%Y-%m-%dT%H:%M:%S}")
    assert "Resumed" in call("vtrr_resume")
    assert "Nothing changed" in call("vtrr_resume")


def test_an_ambiguous_rate_from_a_function_only_affects_its_tenant(db, settings):
    rates = {"acme": "77/M", "globex": "77/m"}
    settings.VTRR = {"QUEUES": {"q": {"PARTITION_RATE": rates.get}}}
    task = get_queue("q").task(name="rated")(lambda self: None)
    with pytest.raises(ValidationError, match="77/30d"):
        task.enqueue(partition_key="acme")
    task.enqueue(partition_key="globex")
    assert [job.partition_key for job in get_queue("q").lease(2)] == ["globex"]
