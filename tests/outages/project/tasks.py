"""Each queue has one task, whose first argument names what it does."""

import asyncio
import gc
import traceback
import weakref
from pathlib import Path

from asgiref.sync import sync_to_async
from celery import signals
from django.conf import settings
from django.db import OperationalError, connections

from tests.outages.project.celery import app
from tests.races.journal import Journal
from tests.races.waiting import until
from vtrr_django import Discard, Snooze, get_queue

FOLDER = Path(settings.FOLDER)
say = Journal(FOLDER / "journal").say


def query(task, alias="default", sql="SELECT 1"):
    with connections[alias].cursor() as cursor:
        cursor.execute(sql)


def wrap_error(task):
    try:
        query(task)
    except OperationalError:
        raise RuntimeError("The upload could not be saved.") from None


def retry(task):
    try:
        query(task)
    except OperationalError as error:
        raise task.retry(exc=error, countdown=0.1) from None


def wait(task):
    until((FOLDER / "go").exists, "the test")


class Document:
    in_memory = weakref.WeakSet()

    def __init__(self):
        gc.disable()  # A few large objects don't cause a collection.
        self.in_memory.add(self)


def load(task, ending):
    document = Document()  # noqa: F841 - the test checks that it is freed
    say("loaded")
    try:
        raise ConnectionError("Another service is down.")
    except ConnectionError as error:
        match ending:
            case "retry":
                raise task.retry(exc=error, countdown=600) from error
            case "snooze":
                raise Snooze(600) from error
            case "fail":
                raise Discard("It will not come back.") from error
        raise


async def load_async(self, action, label, ending):
    document = Document()  # noqa: F841 - the test checks that it is freed
    await asyncio.sleep(0)
    await sync_to_async(load)(self, ending)


def count_documents(task):
    say("documents", len(Document.in_memory))


@signals.task_retry.connect
def track_error(reason, **kwargs):
    frames = traceback.walk_tb(getattr(reason.exc, "__traceback__", None))
    say("tracked", any("document" in frame.f_locals for frame, _ in frames))


ACTIONS = {one.__name__: one for one in (query, wrap_error, retry, wait, load, count_documents)}
ACTIONS["pass"] = id


def act(self, action, label, *arguments):
    say("start", label)
    ACTIONS[action](self, *arguments)
    say("end", label)


TASKS = {
    name: (
        app.task(name=name, bind=True, acks_late=True)(act)
        if name == "fair"
        else get_queue(name).task(name=name)(load_async if name == "async" else act)
    )
    for name in settings.VTRR["QUEUES"]
}
if "shared" in TASKS:
    get_queue("shared").task(name="second")(act)
