"""Mistakes in a schedule are reported before a worker meets them."""

import pytest
from django.core.checks import run_checks

from tests.checks.test_tasks import found, install  # noqa: F401 - a fixture
from tests.errors import invalid
from tests.races.roles import Note
from vtrr_django import Queue


@pytest.mark.parametrize(
    ("arguments", "path"),
    [
        ({}, "cron"),
        ({"cron": "@daily", "every": 5}, "cron"),
        ({"cron": "61 * * * *"}, "cron"),
        ({"cron": "0 0 31 2 *"}, "cron"),
        ({"cron": "0 0 3 * * *"}, "cron"),
        ({"cron": "@daily", "timezone": "Europe"}, "timezone"),
        ({"every": 0}, "every"),
        ({"every": 5, "timezone": "UTC"}, "timezone"),
        ({"every": 5, "spread": 6}, "spread"),
        ({"every": 5, "tenants": ["a"]}, "tenants"),
        ({"every": 5, "tenants": list, "partition_key": "a"}, "tenants"),
        ({"every": 5, "args": [1, 2]}, "args"),
        ({"every": 5, "args": [{1}]}, "args[0]"),
        ({"every": 5, "msg_id": "m"}, "msg_id"),
    ],
)
def test_invalid_arguments(arguments, path):
    queue = Queue("unused")
    with invalid(f"Schedule 's', {path}"):
        queue.schedule("s", queue.task(lambda self, pk=0: None), **arguments)
    assert not queue.schedules


def test_the_task_must_belong_to_the_queue_and_the_name_must_be_free():
    queue = Queue("unused")
    for task in (Queue("other").task(lambda self: None), print):
        with invalid("Schedule 's', task"):
            queue.schedule("s", task, every=5)
    for _ in range(2):
        queue.schedule("s", Note(), every=5)
    with invalid("name"):
        queue.schedule("s", Note(), every=6)


@pytest.mark.parametrize("arguments", ["cron='0 25 * * *'", "cron='@daily', timezone='Berlin'"])
def test_an_invalid_expression_or_zone_fails_the_checks(install, arguments):  # noqa: F811
    install(
        "from vtrr_django import Queue\nfrom tests.races.roles import Note\n"
        f"Queue('unused').schedule('nightly', Note(), {arguments})"
    )
    [error] = found("vtrr.E020")
    assert "Schedule 'nightly'" in error.msg


@pytest.mark.stores("sqlite")
def test_the_checks_import_the_tenants_function(make_queue):
    queue = make_queue()
    queue.schedule("good", Note(), every=5, tenants="builtins.list")
    queue.schedule("bad", Note(), every=5, tenants="builtins.missing")
    [error] = [one for one in run_checks(tags=["vtrr"]) if one.id == "vtrr.E022"]
    assert "'bad'" in error.msg


@pytest.mark.stores("sqlite")
@pytest.mark.parametrize(
    ("cron", "advice"),
    [
        ("*/90 * * * *", "every=timedelta(minutes=90)"),
        ("0 5,0-23/25 * * *", "every=timedelta(hours=25)"),
        ("0 0 1/32 * *", "every=timedelta(days=32)"),
        ("0 0 1 */13 *", "at most 12."),
        ("0 0 * * */14", "every=timedelta(days=14)"),
    ],
)
def test_a_step_that_exceeds_its_field_is_refused(make_queue, cron, advice):
    queue = make_queue()
    queue.schedule("largest", Note(), cron="*/60 */24 */31 */12 */7")
    queue.schedule("uneven", Note(), cron="*/7 */5 * * *")
    with invalid("Schedule 'too large', cron") as caught:
        queue.schedule("too large", Note(), cron=cron)
    assert advice in str(caught.value)
    assert set(queue.schedules) == {"largest", "uneven"}
