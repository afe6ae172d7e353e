"""Follow the guide to moving, from SQLite to PostgreSQL and then to Redis, with real workers."""

import json
import shlex

import pytest

from tests import services
from tests.chaos.databases import PostgreSQL, find_program
from tests.docs.pages import blocks
from tests.docs.project import add_files, append, python, run_code, run_commands, start
from tests.races.waiting import until

pytestmark = pytest.mark.extended

PAGE = "guides/moving"

TASKS = """
from pathlib import Path
from vtrr_django import Snooze

def record(text):
    with open("effects", "a") as file:
        file.write(text + "\\n")

@queue.task
def order(self, name):
    self.step("pay", record, f"pay {name}")
    if not Path("open").exists():
        raise Snooze(2)
    record(f"ship {name}")

@queue.task
def note(self, text):
    record(text)

@queue.task
def summary(self, batch, name):
    record(f"summary {name} {batch['completed']}/{batch['total']}")

def fill(name):
    with queue.batch(then=summary, kwargs={"name": name}, partition_key="acme"):
        order.enqueue(name)
        order.using(lock="account", ordered=True).enqueue(f"{name} 1")
        order.using(lock="account", ordered=True).enqueue(f"{name} 2")
    note.enqueue(f"paused {name}", partition_key="late")
"""

RESTORED_TURNS = ["ship lost 1", "ship lost 2", "unlocked"]


@pytest.fixture
def postgres():
    services.need_program(find_program("initdb") or "initdb")
    with PostgreSQL() as server:
        yield server


def test_nothing_is_lost_repeated_or_called_back_early(project, postgres, own_redis):
    dump, load, check, old_worker, old_stats, purge = blocks(PAGE, "console")
    settings, redis = project / "mysite/settings.py", own_redis()
    append(project / "uploads/tasks.py", TASKS)
    append(settings, "VTRR['QUEUES']['default']['RECLAIM_INTERVAL'] = 0.5")
    (project / "effects").touch()

    def effects():
        return (project / "effects").read_text().splitlines()

    def manage(command):
        return python(project, "manage.py", *command.split())

    run_code(project, "queue.pause('late'); queue.set_partition('acme', share=3); fill('old')")
    manage("vtrr_worker --burst")
    run_code(project, "note.enqueue('delayed', partition_key='acme', delay=15)")

    run_commands(project, dump)
    append(settings, f"DATABASES = {{'default': {postgres.settings()!r}}}")
    run_commands(project, load)

    copy_settings = add_files(project, PAGE)
    settings.write_text(settings.read_text().replace(":6379/", f":{redis.port}/"))
    assert "tenant 'late' (paused), tenant 'acme' (share=3.0)" in run_commands(project, check)
    run_code(project, copy_settings + "fill('new')")
    warning = run_commands(project, check)
    assert ("has orphaned jobs" in warning, "tenant '" in warning) == (True, False)

    manage("vtrr_worker --burst")  # This also prunes.
    manage("vtrr_reclaim --prune --settings mysite.old_settings")
    with start(project, "manage.py", "vtrr_worker"):
        with start(project, *shlex.split(old_worker)[1:]) as old:
            until(lambda: "delayed" in effects(), "the delayed job")
            assert sorted(effects()) == ["delayed", "pay new", "pay old", "pay old 1"]
            (project / "open").touch()
            until(lambda: {"summary old 3/3", "summary new 3/3"} <= {*effects()}, "the callbacks")
            assert not any("paused" in line for line in effects())
            manage("vtrr_resume --tenant late")
            manage("vtrr_resume --tenant late --settings mysite.old_settings")
            until(lambda: {"paused old", "paused new"} <= {*effects()}, "the resumed jobs")
            old.terminate()
            assert old.end().status == 0
        [stats] = json.loads(run_commands(project, f"{old_stats} --json"))
        assert (stats["ready"], stats["scheduled"], stats["claimed"]) == (0, 0, 0)
        assert "Deleted 0 orphaned jobs" in run_commands(project, f"{purge} --no-input")
        assert "no issues" in run_commands(project, check)

        done = effects()
        assert len(done) == len(set(done)) == 17
        turns = [f"{name} {number}" for name in ("old", "new") for number in (1, 2)]
        locked = [line for line in done if line.endswith(tuple(turns))]
        assert locked == [f"{verb} {turn}" for turn in turns for verb in ("pay", "ship")]

        (project / "open").unlink()
        run_code(project, "fill('lost')")
        until(lambda: {"pay lost", "pay lost 1"} <= {*effects()}, "the payments")
        redis.client().flushall()
        run_code(project, "note.using(lock='account', partition_key='acme').enqueue('unlocked')")
        (project / "open").touch()
        until(lambda: {"summary lost 3/3", "unlocked"} <= {*effects()}, "the restored jobs")
        assert [line for line in effects() if line in RESTORED_TURNS] == RESTORED_TURNS
