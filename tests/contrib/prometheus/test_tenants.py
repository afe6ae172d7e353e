"""Series of tenants: only where asked for, and a bounded number of them."""

from typing import Any

import pytest
from django.test import RequestFactory

from tests.contract.jobs import put
from tests.contrib.prometheus.conftest import scrape
from vtrr_django import ConfigurationError
from vtrr_django.conf import parse
from vtrr_django.contrib.prometheus import (
    MAX_LABEL_LENGTH,
    VTRRCollector,
    public_metrics,
    tenant_label,
)

pytestmark = pytest.mark.stores("sqlite")

MANY = 120
MOST_BYTES = 300_000


def ask_for(settings: Any, tenants: int) -> None:
    settings.VTRR = {**settings.VTRR, "METRICS_TENANTS": tenants}


@pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
def test_tenants_beyond_the_limit_share_one_label(queue, settings):
    put(queue.engine, *"aaaaabbbbccd")
    assert "partition=" not in scrape().text, "By default, no tenant is named."
    ask_for(settings, 2)
    first, second, *_ = queue.lease(5)
    for job in (first, second):
        assert queue.ack(job, runtime=10.0)
    queue.measure()
    found = scrape()

    def of(name: str) -> dict[str, float]:
        return found.by("partition", name)

    # Leased were one of each, and another one.
    assert of("vtrr_partition_ready") == {"a": 3, "b": 3, "_other": 1}
    assert sum(of("vtrr_partition_leased").values()) == 3
    assert set(of("vtrr_partition_leased")) == {"a", "b", "_other"}
    assert of("vtrr_partition_worker_seconds") == {"a": 10, "b": 10, "_other": 0}


def test_tenant_labels_never_collide_with_reserved_labels(queue, settings):
    ask_for(settings, 100)
    long = "x" * 255
    odd = 'a"b\\c\u2028{},= \u202e\U0001f600'
    for count, key in enumerate(("", "_other", "__other", "_none", "other", odd, long), start=1):
        put(queue.engine, *[key] * count)
    ready = scrape().by("partition", "vtrr_partition_ready")
    assert ready.pop(tenant_label(long)) == 7
    assert ready == {
        "_none": 1,
        "__other": 2,
        "___other": 3,
        "__none": 4,
        "other": 5,
        odd: 6,
        "_other": 0,
    }


def test_long_names_are_cut_and_stay_apart():
    fits = "x" * MAX_LABEL_LENGTH
    assert tenant_label(fits) == fits
    labels = {tenant_label(fits + end) for end in ("y", "z", "y" * 191)}
    assert len(labels) == 3
    assert {len(label) for label in labels} == {MAX_LABEL_LENGTH + 17}


@pytest.mark.extended
def test_response_size_is_bounded(queue, settings):
    put(queue.engine, "acme", "globex")
    for job in queue.lease(2):
        assert queue.ack(job)
    queue.measure()
    # The longest names there are, of the longest characters.
    put(queue.engine, *[f"{number:05}" + "\U0001f600" * 250 for number in range(MANY)])
    for tenants in (0, 100):
        ask_for(settings, tenants)
        assert len(public_metrics(RequestFactory().get("/")).content) < MOST_BYTES
        found = scrape()
        assert found.value("vtrr_partitions_waiting", queue=queue.name) == MANY
        ready = found.by("partition", "vtrr_partition_ready")
        assert len(ready) == (tenants and tenants + 1)
        assert sum(ready.values()) == (tenants and MANY)


# -- the setting -------------------------------------------------------------------------


@pytest.mark.parametrize("value", [-1, 101, True, "ten", 1.5])
def test_an_invalid_number_of_tenants_is_refused(value):
    with pytest.raises(ConfigurationError, match="METRICS_TENANTS"):
        parse({"METRICS_TENANTS": value})
    with pytest.raises(ValueError, match="100") as caught:
        VTRRCollector(tenants=value)
    assert repr(value) in str(caught.value)
