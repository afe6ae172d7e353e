"""``vtrr_health``: what it prints, and how it ends."""

import io
import json
from datetime import datetime, timedelta
from typing import Any
from unittest.mock import ANY

import pytest
from django.core.management import CommandError, call_command, load_command_class

from tests.health.conftest import findings
from tests.management.manage import call
from tests.races.roles import Note
from vtrr_django.health import STATUSES
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")


def check(*arguments):
    """Run the command; return its exit status and what it printed."""
    out = io.StringIO()
    try:
        command = load_command_class("vtrr_django", "vtrr_health")
        command.stealth_options = ("skip_checks",)  # Run the checks that manage.py would run.
        call_command(command, *arguments, stdout=out, skip_checks=False)
        status: Any = 0
    except SystemExit as end:
        status = end.code
    return status, out.getvalue()


def test_the_exit_status_says_how_queues_are(store, queue):
    assert check()[0] == 0
    queue.publish(Note(), partition_key="acme")
    assert check()[0] == 1
    store.advance(queue.name, 61)
    assert check()[0] == 2
    queue.pause()
    assert check()[0] == 0


def test_each_finding_is_a_line(queue):
    queue.publish(Note(), partition_key="acme")
    lines = check()[1].splitlines()
    assert queue.name in lines[0]
    assert "warning" in lines[0]
    assert [line.split(None, 2)[:2] for line in lines[1:5]] == [
        ["ok", "store"],
        ["ok", "database"],
        ["warning", "workers"],
        ["ok", "reclaim"],
    ]
    assert findings(queue)["store"].sentence in lines[1]
    assert "vtrr_worker" in lines[3]


@pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
@pytest.mark.usefixtures("memory_broker")
def test_json_output_has_numbers_and_timestamps(make_queue):
    queue = make_queue(HEALTH_MAX_READY=5, HEALTH_MAX_WAIT=60, CELERY_QUEUE="health")
    queue.publish(Note(), partition_key="acme")
    queue.publish(Note(), partition_key="acme")
    queue.lease(1, "me")
    queue.reclaim()
    queue.measure("me", beat=True)
    status, out = check("--json")
    report = json.loads(out)
    [mine] = report["queues"]
    assert (status, report["status"], mine["queue"]) == (0, "ok", queue.name)
    assert (report["findings"], mine["status"], mine["findings"][0]["status"]) == ([], "ok", "ok")
    assert mine["findings"][0]["sentence"] == findings(queue)["store"].sentence
    facts = {one["id"]: one["facts"] for one in mine["findings"]}
    assert {name for name, told in facts.items() if told} == set(facts)
    assert facts["store"] == {
        "paused": False,
        "ready": 1,
        "scheduled": 0,
        "leased": 1,
        "partitions_waiting": 1,
        "oldest_wait_seconds": ANY,
    }
    assert (facts["backlog"], facts["workers"]["alive"]) == ({"ready": 1, "limit": 5}, 1)
    assert facts["age"]["limit_seconds"] == 60.0
    assert facts["reclaim"]["limit_seconds"] == 180.0
    for name, moment in [("workers", "leased_at"), ("reclaim", "looked_at"), ("beat", "seen_at")]:
        at = datetime.fromisoformat(facts[name][moment])
        assert at.utcoffset() == timedelta(0)
        assert facts[name]["silent_seconds"] >= 0


@pytest.mark.django_db
def test_some_of_the_queues(settings):
    settings.VTRR = {"QUEUES": {"first": {}, "second": {}, "third": {}}}
    _, out = check("--json", "--queue", "third", "first")
    assert [one["queue"] for one in json.loads(out)["queues"]] == ["third", "first"]


@pytest.mark.django_db
def test_an_unknown_queue_is_critical(settings):
    settings.VTRR = {"QUEUES": {"mails": {}}}
    with pytest.raises(CommandError, match="mails") as caught:
        check("--queue", "mail")
    assert STATUSES[caught.value.returncode] == "critical"


@pytest.mark.django_db
def test_invalid_settings_are_a_finding_and_not_a_failed_system_check(settings):
    settings.VTRR = {"QUEUES": {"q": {"ENGIN": "orm"}}}
    status, out = check("--json")
    [finding] = json.loads(out)["findings"]
    assert (status, finding["id"]) == (2, "settings")
    assert "ENGINE" in finding["sentence"]


@pytest.mark.stores("sqlite", slow=["redis"])
@pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning")
def test_arguments_and_secrets_are_not_shown(make_queue, settings):
    queue = make_queue(RETRY=None)
    settings.VTRR = {**settings.VTRR, "SECRET": "CANARY"}

    def give_up(self: Any, text: str) -> None:
        raise ValueError("without a word of it")

    task = queue.task(give_up)
    for _ in range(3):
        task.enqueue("CANARY", partition_key="acme")
    run_jobs(queue, max_jobs=1)
    queue.lease(1, "me")
    queue.measure("me")
    queue.archive()
    told = [
        check()[1],
        check("--json")[1],
        call("vtrr_stats", "--partitions"),
        call("vtrr_stats", "--partitions", "--json"),
        json.dumps(queue.stats(), default=str),
    ]
    assert ["acme" in text for text in told] == [False, False, True, True, True]
    assert ["without a word" in text for text in told] == [False, False, False, True, True]
    assert not any("CANARY" in text for text in told)
