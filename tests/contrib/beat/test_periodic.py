"""The Celery tasks for beat, in this process; without django-celery-beat, as many have it."""

from __future__ import annotations

import logging
import uuid
from types import SimpleNamespace
from typing import Any

import pytest
from celery import Celery, _state
from celery.exceptions import Retry
from celery.signals import beat_init
from django.apps import apps
from django.core.checks import run_checks
from django.core.management import CommandError, call_command
from django.test import override_settings

from tests import launcher
from tests.contract.stores import STORES
from tests.contrib.beat.test_enqueue import PATH
from tests.contrib.celery.triggers.consumers import stop_consumers
from tests.errors import invalid
from vtrr_django import Queue, get_queue
from vtrr_django.contrib.beat import periodic
from vtrr_django.exceptions import StoreUnavailable, VTRRError

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def app(monkeypatch):
    """As where Celery is imported before the apps are ready; here it is not."""
    monkeypatch.setattr(_state, "_on_app_finalizers", set(_state._on_app_finalizers))
    app = Celery("periodic", broker="memory://", set_as_current=True)
    app.conf.update(task_always_eager=True)
    periodic.connect()
    yield app
    beat_init.disconnect(dispatch_uid="vtrr_django.contrib.beat")
    app.close()


@pytest.fixture
def names():
    run = uuid.uuid4().hex[:8]
    names = {kind: f"{kind}-{run}" for kind in ("one", "two", "celery")}
    queues: dict[str, Any] = {names["one"]: {}, names["two"]: {}}
    queues[names["celery"]] = {"CELERY_QUEUE": f"c-{run}"}
    with override_settings(VTRR={"QUEUES": queues}):
        yield names
        stop_consumers()


def declare(queue: Queue) -> Any:
    @queue.task
    def job(self: Any, number: int = 0) -> None: ...

    return job


def test_declared_on_apps_old_and_new(app, names):
    later = Celery("later", broker="memory://", set_as_current=False)
    for one in (app, later):
        assert {"vtrr_queue.upkeep", "vtrr_queue.enqueue"} <= set(one.tasks)
        # Beat's rows call it, whether or not this process knows the task of the queue.
        assert f"vtrr_queue.reclaim.{names['celery']}" in one.tasks
        assert f"vtrr_queue.reclaim.{names['one']}" not in one.tasks
        before = dict(one.tasks)
        periodic.register_on(one)
        assert dict(one.tasks) == before
    later.close()


@pytest.mark.extended
def test_celery_is_not_imported_for_it():
    code = (
        "import sys, django; from django.conf import settings\n"
        "settings.configure(INSTALLED_APPS=['vtrr_django'], DATABASES={'default': {'ENGINE': "
        "'django.db.backends.sqlite3', 'NAME': ':memory:'}})\n"
        "django.setup(); assert 'celery' not in sys.modules\n"
    )
    ended = launcher.run("-c", code, fresh=True)
    assert ended.status == 0, ended.err


# -- enqueueing ---------------------------------------------------------------------------


def test_each_tenant_with_room_gets_a_job(app, names, settings, monkeypatch, caplog):
    settings.VTRR = {"QUEUES": {names["one"]: {"PARTITION_BACKLOG": {"full": 0}}}}
    queue = get_queue(names["one"])
    monkeypatch.setattr(PATH, lambda: ["a", "full", "b"])
    options = {"queue": queue.name, "task": declare(queue).name, "partitions": PATH}
    with caplog.at_level(logging.INFO, logger="vtrr_django.beat"):
        assert app.tasks[periodic.ENQUEUE].apply(kwargs=options).get() == 2
    assert [job.partition_key for job in queue.lease(3)] == ["a", "b"]
    assert "Tenant 'full'" in caplog.text
    [summary] = [one for one in caplog.records if one.levelname == "INFO"]
    assert {"2 jobs", options["task"], queue.name} <= set(summary.args)


def test_wrong_arguments_fail_the_task(app, names):
    task = app.tasks["vtrr_queue.enqueue"]
    done = task.apply(kwargs={"queue": names["one"], "tsak": "x"})
    assert done.failed()
    with invalid("tsak"):
        done.get()
    with pytest.raises(TypeError):
        task.apply(["x"]).get()


def test_a_store_that_does_not_answer_is_tried_again(app, names, monkeypatch):
    answers = iter([StoreUnavailable("gone"), StoreUnavailable("still"), ["id"]])

    def unsteady(given: Any, message_id: str) -> Any:
        asked.append(message_id)
        answer = next(answers)
        if isinstance(answer, Exception):
            raise answer
        return answer

    asked: list[str] = []
    monkeypatch.setattr(periodic, "enqueue", unsteady)
    given = {"queue": names["one"], "task": "t"}
    done = app.tasks["vtrr_queue.enqueue"].apply(kwargs=given, task_id="m1")
    assert done.get() == 1
    assert asked == ["m1"] * 3, "by the same name, so that nothing is enqueued twice"
    app.tasks["vtrr_queue.enqueue"].push_request(called_directly=False, is_eager=False, id="m2")
    monkeypatch.setattr(app, "send_task", lambda *args, **kwargs: None)
    answers = iter([StoreUnavailable("gone")])
    with pytest.raises(Retry):
        app.tasks["vtrr_queue.enqueue"].run(**given)


# -- upkeep -------------------------------------------------------------------------------


def test_upkeep_does_what_no_worker_does(app, names):
    one, two, other = (get_queue(names[kind]) for kind in ("one", "two", "celery"))
    declare(one).enqueue(partition_key="a")
    [expired] = one.lease()
    STORES["sqlite"]().advance(one.name, 7200)
    app.tasks["vtrr_queue.upkeep"].apply().get()
    assert not one.ack(expired)
    for queue, waiting in ((one, 1), (two, 0)):
        totals = queue.figures.totals()
        assert totals.beat_at is not None
        assert totals.reclaimed_at is not None
        ready = [minute.ready for minute in queue.figures.minutes()]
        assert [one for one in ready if one is not None] == [waiting]
    assert other.figures.totals().beat_at is None, "it has a reclaim of its own"


def test_upkeep_sees_to_all_that_it_can(app, names, monkeypatch, caplog):
    one, two = get_queue(names["one"]), get_queue(names["two"])

    def broken(deadline):
        raise StoreUnavailable("gone fishing")

    monkeypatch.setattr(one.engine, "reclaim", broken)
    with pytest.raises(VTRRError, match=one.name):
        app.tasks["vtrr_queue.upkeep"].apply().get()
    assert "gone fishing" in caplog.text
    assert one.figures.totals().beat_at is None
    assert two.figures.totals().beat_at is not None


# -- without django-celery-beat -----------------------------------------------------------


def test_there_are_no_rows_to_make(app):
    assert not apps.is_installed("django_celery_beat")
    with pytest.raises(CommandError, match="django_celery_beat"):
        call_command("vtrr_schedule")
    app.conf.beat_scheduler = "redbeat.RedBeatScheduler"
    assert "vtrr.W015" not in {one.id for one in run_checks(databases=["default"])}


def test_beat_gets_its_entries_from_the_app(app, names):
    declare(get_queue(names["celery"]))
    app.finalize()
    assert f"vtrr_queue.reclaim.{names['celery']}" in app.conf.beat_schedule
    periodic.schedule_reclaims(SimpleNamespace(scheduler=None))  # asks it for nothing
