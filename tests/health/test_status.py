"""Every display shows the state that ``health.status`` decides."""

import io
from unittest.mock import Mock

import pytest
from django.contrib import admin
from django.core.management import CommandError, call_command
from django.urls import include, path

from tests import services
from tests.admin.helpers import QUEUES, add_worker, get_page, queue_url
from tests.contract.jobs import put
from tests.health.conftest import findings
from vtrr_django import StoreUnavailable

urlpatterns = [path("admin/", admin.site.urls), path("api/", include("vtrr_django.api.urls"))]


@pytest.mark.extended
@pytest.mark.stores("sqlite", slow=["redis"])
def test_displays_agree(queue, admin_client, settings):
    services.need_package("prometheus_client")
    settings.ROOT_URLCONF = __name__
    settings.VTRR = settings.VTRR | {"SECRET": "0123456789abcdef" * 2}

    def assert_shown(state, tenant_state):
        label, tenant_label = state.replace("_", " "), tenant_state.replace("_", " ")
        [data] = admin_client.get("/api/queues").json()["queues"]
        [tenant] = admin_client.get(f"/api/{queue.name}/partitions").json()["partitions"]
        assert (data["state"], tenant["state"]) == (state, tenant_state)

        row = get_page(admin_client, QUEUES).one(".vtrr-queues")
        assert row.one(".vtrr-state").text.lower() == label
        assert bool(row.texts(".vtrr-note")) == bool(data["note"]) == (state != "active")
        badges = get_page(admin_client, queue_url(queue)).texts(".vtrr-state")
        assert [badge.lower() for badge in badges[:2]] == [label, tenant_label]

        call_command("vtrr_stats", partitions=True, queue=queue.name, stdout=(out := io.StringIO()))
        lines = out.getvalue().splitlines()
        assert lines[1].endswith(label)
        assert lines[5].endswith(tenant_label)

        metric = f'vtrr_queue_state{{queue="{queue.name}",state="{state}"}} 1.0'
        assert metric in admin_client.get("/api/metrics").text
        assert (findings(queue)["workers"].status != "ok") == (state == "no_workers")

    put(queue.engine, "acme", "acme")
    assert_shown("no_workers", "waiting")
    queue.pause("acme")
    assert_shown("blocked", "paused")
    queue.resume("acme")
    add_worker(queue, "worker")
    assert_shown("active", "waiting")
    queue.set_partition("acme", limit=1)
    queue.lease()
    assert_shown("blocked", "at_limit")
    queue.pause()
    assert_shown("paused", "at_limit")
    queue.resume()
    queue.set_partition("acme", limit=None)
    queue.throttle(30, "acme")
    assert_shown("rate_limited", "rate_limited")
    queue.resume("acme")
    queue.throttle(30)
    assert_shown("rate_limited", "waiting")


@pytest.mark.stores("sqlite")
def test_vtrr_stats_reports_why_the_state_is_unavailable(queue, monkeypatch):
    put(queue.engine, "acme")
    monkeypatch.setattr(queue.engine, "due", Mock(side_effect=StoreUnavailable("timed out")))

    with pytest.raises(CommandError, match="timed out"):
        call_command("vtrr_stats", queue=queue.name, stdout=io.StringIO())
