"""The queue page names ``COST`` when one tenant's long jobs take most of the worker time."""

import re

import pytest

from tests.admin.helpers import get_page, queue_url
from tests.contract.jobs import put

pytestmark = pytest.mark.stores("sqlite")

SLOW = "<slow>"


def notes(client, store, queue, seconds=(9.0, 1.0), jobs=(5, 5)):
    """Run some of two tenants' jobs, leave more waiting, and return the notes about ``COST``."""
    for key, runtime, count in zip((SLOW, "quick"), seconds, jobs, strict=True):
        put(queue.engine, *[key] * count)
        assert all(queue.ack(job, runtime=runtime) for job in queue.lease(count))
    put(queue.engine, SLOW, "quick")
    queue.measure()
    store.advance(queue.name, 10)
    return [
        note for note in get_page(client, queue_url(queue)).texts(".vtrr-note") if "COST" in note
    ]


def test_the_note_names_both_tenants_and_the_setting(admin_client, store, make_queue):
    [note] = notes(admin_client, store, make_queue())
    assert re.match(f"Tenant {SLOW} used 90.% .* while quick used 10.% and is waiting", note)
    assert '"COST": "runtime"' in note


@pytest.mark.extended
@pytest.mark.parametrize(
    ("config", "workload"),
    [
        ({"COST": "runtime"}, {}),
        ({"SHARES": {SLOW: 9}}, {}),
        ({}, {"seconds": (1.0, 1.0), "jobs": (45, 5)}),
        ({}, {"seconds": (0.09, 0.01)}),
    ],
    ids=["runtime", "within its share", "more jobs", "little time"],
)
def test_there_is_no_note_if_the_setting_would_not_help(
    admin_client, store, make_queue, config, workload
):
    assert notes(admin_client, store, make_queue(**config), **workload) == []


@pytest.mark.extended
def test_a_paused_tenant_is_not_waiting_for_its_turn(admin_client, store, make_queue):
    queue = make_queue()
    assert notes(admin_client, store, queue)
    queue.pause("quick")
    assert "COST" not in " ".join(get_page(admin_client, queue_url(queue)).texts(".vtrr-note"))
