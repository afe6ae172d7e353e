"""What ``vtrr_schedule`` makes of the table of periodic tasks."""

from __future__ import annotations

import json
from typing import Any

import pytest
from django.db import IntegrityError
from django_celery_beat.models import (
    ClockedSchedule,
    CrontabSchedule,
    IntervalSchedule,
    PeriodicTask,
)
from django_celery_beat.schedulers import ModelEntry

from tests.contrib.beat.inside.conftest import last_update, queues, table
from tests.management.manage import call
from vtrr_django.contrib.beat import marker, sync
from vtrr_django.contrib.beat.plan import required_tasks

pytestmark = pytest.mark.usefixtures("_no_periodic_tasks")


UPLOADS = {"CELERY_QUEUE": "c-uploads"}
RECLAIM = "vtrr_queue.reclaim.uploads"
MAINTENANCE_TASK = "vtrr_queue.upkeep"


def row(name: str = RECLAIM) -> PeriodicTask:
    return PeriodicTask.objects.get(name=name)


def edit(which: str = RECLAIM, /, **values: Any) -> None:
    """Edit as the admin does: all fields are saved, lines end in CR LF."""
    found = row(which)
    for field, value in values.items():
        setattr(found, field, value)
    found.description = found.description.replace("\n", "\r\n")
    found.full_clean()
    found.save()


def every(number: int, period: str = "seconds") -> IntervalSchedule:
    return IntervalSchedule.objects.create(every=number, period=period)


def schedule_for(**configured):
    with queues(**configured):
        call("vtrr_schedule")


# -- making them --------------------------------------------------------------------------


def test_rows_are_made(schedule):
    with queues(uploads=UPLOADS, mails={}, other={"CELERY_QUEUE": "c", "RECLAIM_QUEUE": "r"}):
        said = schedule()
    own, other, upkeep = said.splitlines()
    assert RECLAIM in own
    assert "c-uploads" in own
    assert "reclaim.other" in other
    assert MAINTENANCE_TASK in upkeep
    assert row("vtrr_queue.reclaim.other").queue == "r"
    assert (row(MAINTENANCE_TASK).interval.every, row(MAINTENANCE_TASK).expire_seconds) == (60, 60)
    made = row()
    assert (made.task, made.queue, made.priority, made.enabled) == (RECLAIM, "c-uploads", 9, True)
    assert (made.args, made.kwargs, made.headers) == ("[]", "{}", "{}")
    assert "uploads" in made.description.partition("[vtrr_django")[0]
    entry = ModelEntry(made)  # what beat makes of it
    assert entry.schedule.run_every.total_seconds() == 10.0
    assert entry.options["expires"] == 10
    assert row(MAINTENANCE_TASK).queue is None
    made.full_clean()


@pytest.mark.parametrize(
    ("seconds", "number", "period", "expires"),
    [
        (0.1, 100_000, "microseconds", 1),
        (2.5, 2_500_000, "microseconds", 3),
        (10.0, 10, "seconds", 10),
        (7200.25, 7200, "seconds", 7201),  # microseconds of more than 2,147 s fit no column
        (315_360_000, 315_360_000, "seconds", 315_360_000),
    ],
)
def test_intervals(schedule, seconds, number, period, expires):
    with queues(uploads={**UPLOADS, "RECLAIM_INTERVAL": seconds}):
        schedule()
        before = table()
        schedule()
        assert table() == before
    made = row()
    assert (made.interval.every, made.interval.period) == (number, period)
    assert made.expire_seconds == expires


def test_an_interval_that_is_there_is_used():
    """They are not unique: of several, one."""
    first = every(10)
    every(10)
    schedule_for(uploads=UPLOADS)
    assert row().interval == first
    assert IntervalSchedule.objects.filter(every=10).count() == 2


# -- once more ----------------------------------------------------------------------------


def test_once_more_changes_nothing(schedule):
    with queues(uploads=UPLOADS, mails={}):
        schedule()
        before, told = table(), last_update()
        assert told is not None
        said = schedule()
    assert table() == before
    assert last_update() == told
    assert RECLAIM in said
    assert MAINTENANCE_TASK in said


def test_a_changed_setting_arrives_and_beat_is_told(schedule):
    schedule_for(uploads=UPLOADS)
    PeriodicTask.objects.update(total_run_count=7)
    before, told = row(), last_update()
    with queues(uploads={"CELERY_QUEUE": "c2", "RECLAIM_INTERVAL": 0.5}):
        said = schedule()
        after, now = row(), last_update()
        schedule()
        assert last_update() == now
    assert "c2" in said
    assert (after.pk, after.total_run_count) == (before.pk, 7)
    assert after.schedule.run_every.total_seconds() == 0.5
    assert after.queue == "c2"
    assert now > told
    schedule_for(uploads=UPLOADS)
    assert (row().queue, str(row().interval)) == ("c-uploads", "every 10 seconds")


def test_what_beat_writes_meanwhile_is_kept(monkeypatch):
    schedule_for(uploads=UPLOADS)
    save = PeriodicTask.save

    def late(*args, **kwargs):
        PeriodicTask.objects.update(total_run_count=99, enabled=False)
        save(*args, **kwargs)

    monkeypatch.setattr(PeriodicTask, "save", late)
    schedule_for(uploads={"CELERY_QUEUE": "c2"})
    assert (row().queue, row().total_run_count, row().enabled) == ("c2", 99, False)


# -- what an operator edits ---------------------------------------------------------------

CHANGED = {"CELERY_QUEUE": "c2", "RECLAIM_INTERVAL": 20}


@pytest.mark.parametrize(
    ("edits", "reported"),
    [
        ({"queue": "mine"}, True),
        ({"queue": None}, True),
        ({"priority": 3}, True),
        ({"expire_seconds": None}, True),
        ({"enabled": False}, True),
        ({"one_off": True}, False),
        ({"headers": '{"a": 1}'}, False),
    ],
)
def test_edits_survive(schedule, edits, reported):
    with queues(uploads=UPLOADS):
        schedule()
        unedited = schedule()
        edit(**edits)
        before = table()
        said = schedule()
    assert table() == before
    assert (said != unedited) == reported
    with queues(uploads=CHANGED):
        schedule()
        after = table()
        schedule()
    assert table() == after
    for field, value in edits.items():
        assert after[0][field] == value
    # The rest follows.
    assert row().schedule.run_every.total_seconds() == 20
    if "queue" not in edits:
        assert row().queue == "c2"


@pytest.mark.parametrize("kind", ["crontab", "clocked"])
def test_another_kind_of_schedule_survives(kind):
    from django.utils import timezone

    other = {
        "crontab": lambda: CrontabSchedule.objects.create(minute="*/5"),
        "clocked": lambda: ClockedSchedule.objects.create(clocked_time=timezone.now()),
    }[kind]()
    schedule_for(uploads=UPLOADS)
    edit(interval=None, one_off=kind == "clocked", **{kind: other})
    schedule_for(uploads=CHANGED)
    assert row().interval is None
    assert getattr(row(), kind) == other
    assert row().queue == "c2"


def test_an_interval_that_was_edited_itself():
    schedule_for(uploads=UPLOADS)
    IntervalSchedule.objects.update(every=77)
    schedule_for(uploads=CHANGED)
    assert row().interval.every == 77


def test_an_edit_taken_back(schedule):
    with queues(uploads=UPLOADS):
        schedule()
        edit(queue="mine")
        schedule()
        edit(queue="c-uploads")
    schedule_for(uploads=CHANGED)
    assert row().queue == "c2"


def test_name_and_text_survive(schedule):
    schedule_for(uploads=UPLOADS)
    own = "What Ann should know.\n" + row().description + "\nAnd Bob.  "
    edit(name="Nightly", description=own)
    own = row("Nightly").description
    with queues(uploads=CHANGED):
        schedule()
        assert "Nightly" in schedule()
    assert [one["name"] for one in table()] == ["Nightly"]
    after = row("Nightly").description
    assert after.startswith("What Ann should know.\r\n")
    assert after.endswith("\r\nAnd Bob.  ")
    assert after.replace("20", "10").replace("c2", "c-uploads") == own


# -- what goes ----------------------------------------------------------------------------


def test_stale_rows_go(schedule):
    schedule_for(uploads=UPLOADS, gone={"CELERY_QUEUE": "g"}, worker={})
    edit("vtrr_queue.reclaim.gone", name="Renamed", queue="mine")
    told = last_update()
    with queues(uploads={}):
        said = schedule()
    assert [one["name"] for one in table()] == [MAINTENANCE_TASK]
    assert "Renamed" in said
    assert RECLAIM in said
    now = last_update()
    assert now > told


def test_a_copy_stays_while_its_queue_does(schedule):
    with queues(uploads=UPLOADS):
        schedule()
        ours = row()
        ours.pk, ours.name, ours.queue = None, "at night", "slow"
        ours.save(force_insert=True)
        copy = table()[1]
    schedule_for(uploads=CHANGED)
    assert row().queue == "c2"
    assert table()[1] == copy
    schedule_for(mails={})
    assert [one["name"] for one in table()] == [MAINTENANCE_TASK]


def test_dry_run(schedule):
    with queues(uploads=UPLOADS):
        assert RECLAIM in schedule("--dry-run")
        assert table() == []
        schedule()
    before, told = table(), last_update()
    with queues(uploads=CHANGED, mails={}):
        said = schedule("--dry-run")
    assert RECLAIM in said
    assert MAINTENANCE_TASK in said
    with queues(mails={}):
        assert RECLAIM in schedule("--dry-run")
    assert (table(), last_update()) == (before, told)
    assert IntervalSchedule.objects.count() == 1


def test_each_action_is_reported_differently(schedule):
    calls = [["--dry-run"], [], [], ["--remove", "--dry-run"], ["--remove"]]
    with queues(uploads=UPLOADS):
        assert len({schedule(*arguments) for arguments in calls}) == len(calls)


def test_remove(schedule):
    stranger = PeriodicTask.objects.create(name="mine", task=RECLAIM, interval=every(5))
    with queues(uploads=UPLOADS, mails={}):
        schedule()
        assert RECLAIM in schedule("--remove", "--dry-run")
        assert len(table()) == 3
        schedule("--remove")
    assert [one["id"] for one in table()] == [stranger.pk]


# -- what is not ours ---------------------------------------------------------------------


def test_rows_of_others_are_left_alone(schedule):
    """Also those that call our tasks, have our names, or were copied from ours."""
    schedule_for(uploads=UPLOADS)
    ours = row()
    five = every(5)
    PeriodicTask.objects.create(name="own reclaim", task=RECLAIM, interval=five)
    PeriodicTask.objects.create(name="stale", task="vtrr_queue.reclaim.gone", interval=five)
    PeriodicTask.objects.create(name="vtrr_queue.reclaim.new", task="else", interval=five)
    PeriodicTask.objects.create(name="copy", task=RECLAIM, interval=five, queue="x",
                                description=ours.description)  # fmt: skip
    PeriodicTask.objects.create(name="made from ours", task="vtrr_queue.enqueue", interval=five,
                                description=ours.description)  # fmt: skip
    PeriodicTask.objects.create(name="spoilt", task=RECLAIM, interval=five,
                                description="[vtrr_django: {\"task\": oops}]")  # fmt: skip
    strangers = [one for one in table() if one["id"] != ours.pk]
    with queues(uploads=CHANGED, new={"CELERY_QUEUE": "n"}, mails={}):
        said = schedule()
        schedule()
    by_id = {one["id"]: one for one in table()}
    assert [by_id[one["id"]] for one in strangers] == strangers
    assert row().queue == "c2"
    assert row(MAINTENANCE_TASK)
    assert "vtrr_queue.reclaim.new" in said


@pytest.mark.parametrize(
    "edits", [{"description": "mine now"}, {"name": "reports", "task": "myapp.reports"}]
)
def test_a_row_without_our_line_or_task_is_an_operators(schedule, edits):
    with queues(uploads=UPLOADS):
        schedule()
        edit(**edits)
        before = table()
        assert RECLAIM in schedule()
    schedule_for(mails={})
    assert before[0] in table()


# -- two at once --------------------------------------------------------------------------


def test_two_processes_at_once():
    """Both have looked before either writes."""
    with queues(uploads=UPLOADS):
        [spec] = required_tasks()
        sync._create("default", spec)
        sync._create("default", spec)
    assert [one["name"] for one in table()] == [RECLAIM]


def test_another_error_is_no_race(monkeypatch):
    def broken(*args: Any, **kwargs: Any) -> None:
        raise IntegrityError("another one")

    monkeypatch.setattr(PeriodicTask, "save", broken)
    with pytest.raises(Exception, match="another one"):
        schedule_for(uploads=UPLOADS)


# -- the line -----------------------------------------------------------------------------


def test_the_line():
    values = {"schedule": "10 seconds", "queue": 'a"]b', "priority": None}
    text = f"before\r\n{marker.line('a.task', values)}\r\nafter"
    assert marker.read(text) == {"task": "a.task", **values}
    new = marker.replace(text, "a.task", {"schedule": r"\1 \g<0>"})
    assert marker.read(new) == {"task": "a.task", "schedule": r"\1 \g<0>"}
    assert (new[:8], new[-7:]) == ("before\r\n", "\r\nafter")


@pytest.mark.parametrize(
    "text", ["", "[vtrr_django: {]", "[vtrr_django: {}]", "[vtrr_django: []]", 'x: {"task": 1}]']
)
def test_no_line(text):
    assert marker.read(text) is None
    assert marker.read(f"[vtrr_django: {json.dumps({'task': 1})}]") is None
