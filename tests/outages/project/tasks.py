"""Each queue has one task, whose first argument names what it does."""

from pathlib import Path

from django.conf import settings
from django.db import OperationalError, connections

from tests.outages.project.celery import app
from tests.races.journal import Journal
from tests.races.waiting import until
from vtrr_django import get_queue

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


ACTIONS = {one.__name__: one for one in (query, wrap_error, retry, wait)} | {"pass": id}


def act(self, action, label, *arguments):
    say("start", label)
    ACTIONS[action](self, *arguments)
    say("end", label)


TASKS = {
    name: (
        app.task(name=name, bind=True, acks_late=True)(act)
        if name == "fair"
        else get_queue(name).task(name=name)(act)
    )
    for name in settings.VTRR["QUEUES"]
}
