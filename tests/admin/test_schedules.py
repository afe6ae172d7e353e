"""The schedules on a queue's page."""

import pytest

from tests.admin.helpers import PERMISSIONS, get_page, log_in, logged, post_forms, queue_url, submit
from tests.queues.schedules.helpers import tick
from tests.races.roles import Note
from vtrr_django.admin import markup

pytestmark = pytest.mark.stores("sqlite")

NAME = "<b>nightly</b>"


@pytest.mark.extended
def test_the_buttons_pause_run_and_resume(queue, staff):
    client = staff("view_queuestate", "steer_queues")
    schedule = queue.schedule(NAME, Note(), cron="@yearly")

    def click(action):
        [form] = get_page(client, queue_url(queue)).select("#schedules form")
        assert form.select("button", value=action)
        client.post(queue_url(queue, "schedule"), form.fields | {"action": action})
        tick(queue)
        return client.get(queue_url(queue)).text

    next_run = markup.timestamp(schedule.timetable.first(schedule.now(), schedule.zone))
    assert next_run not in click("pause")
    text = click("run_now")
    assert markup.timestamp(schedule.rows.get().last_run_at) in text
    assert (queue.depth().ready, NAME in text) == (1, False)
    assert next_run in click("resume")
    assert [NAME in entry for entry in logged()] == [True] * 3


@pytest.mark.extended
def test_permissions_protect_the_buttons_and_the_error_message(queue, staff, root):
    schedule = queue.schedule(NAME, Note(), every=3600, tenants=lambda: int("private"))
    schedule.run_now()
    tick(queue)
    url, data = queue_url(queue, "schedule"), {"schedule": NAME, "action": "pause"}
    viewer = staff("view_queuestate")
    assert post_forms(get_page(viewer, queue_url(queue))) == []
    text = viewer.get(queue_url(queue)).text
    assert ("ValueError" in text, "private" in text) == (True, False)
    assert "private" in root.get(queue_url(queue)).text
    for missing in ("steer_queues", "view_queuestate"):
        assert staff(*PERMISSIONS - {missing}).post(url, data).status_code == 403
    assert log_in(root.user, enforce_csrf_checks=True).post(url, data).status_code == 403
    assert root.get(url, data).status_code == 302
    for wrong in ({"action": "read"}, {"schedule": "other"}):
        assert root.post(url, data | wrong).status_code == 404
    assert schedule.rows.get().active_since is not None


def test_a_run_for_every_tenant_is_confirmed(queue, root, staff):
    queue.schedule(NAME, Note(), cron="@yearly", tenants=lambda: ["a", "b"])
    row = get_page(root, queue_url(queue)).one("#schedules tbody tr")
    assert row.select("button", value="run_now") == []
    [url] = row.urls
    page = get_page(root, url)
    tick(queue)
    assert queue.depth().ready == 0
    submit(root, page, "schedule")
    tick(queue)
    assert queue.depth().ready == 2
    assert staff(*PERMISSIONS - {"steer_queues"}).get(url).status_code == 403
    assert root.get(queue_url(queue, "run_schedule", schedule="other")).status_code == 404


@pytest.mark.extended
@pytest.mark.parametrize(
    ("zones", "expected"),
    [
        ([None], "0 3 * * * (UTC) for each tenant"),
        (["Asia/Tokyo"], "0 3 * * * for each tenant, in its time zone"),
        (["Asia/Tokyo", None], "0 3 * * * for each tenant, in its time zone or else in UTC"),
    ],
)
def test_the_time_zone_of_tenants(queue, root, zones, expected):
    tenants = dict(zip("ab", zones, strict=False))
    queue.schedule(NAME, Note(), cron="0 3 * * *", timezone="UTC", tenants=lambda: tenants)
    tick(queue)
    tick(queue)
    assert get_page(root, queue_url(queue)).texts("#schedules tbody td")[0] == expected
