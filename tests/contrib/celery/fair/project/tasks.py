"""Ordinary Celery tasks, which record what they do in the plan's journal.

Most take a label, and one step for each time that they start. Without a step, they succeed.
"""

import os
import signal
import threading
import time
from contextlib import closing, contextmanager
from pathlib import Path

from celery import Task, shared_task, signature
from celery.exceptions import Ignore, Reject
from django.core.exceptions import ObjectDoesNotExist
from django.db import connections, transaction

from tests.contrib.celery.fair.project.plan import current
from tests.races.journal import Journal
from tests.races.waiting import until
from vtrr_django import current_tenant

_local = threading.local()


def open_journal():
    return closing(Journal(Path(current().journal)))


def record(what, *words):
    with open_journal() as journal:
        journal.say(what, *words)


@contextmanager
def scope(key):
    """A ``TENANT_SCOPE`` that keeps its state in the thread, as a database connection does."""
    if key.endswith("deleted"):
        raise ObjectDoesNotExist(key)
    _local.scope = key
    try:
        yield
    finally:
        _local.scope = None


def current_scope():
    return getattr(_local, "scope", None)


class Tripwire:
    """Loading its pickle creates a file."""

    def __init__(self, path):
        self.path = path

    def __reduce__(self):
        return Path.touch, (self.path,)


def _wait(task, flag):
    until(Path(flag).exists, flag)


def _query_later(task, alias, flag):
    with connections[alias].cursor() as cursor:
        record("connected", alias)
        _wait(task, flag)
        cursor.execute("SELECT 1")


def _fail(task):
    raise ValueError("The task failed.")


def _retry(task, countdown=0):
    raise task.retry(countdown=countdown)


def _retry_in_transaction(task, alias):
    with transaction.atomic(alias):
        _retry(task)


def _reject(task, requeue):
    raise Reject("The task was rejected.", requeue=requeue)


def _reject_once(task):
    if not task.request.delivery_info["redelivered"]:
        _reject(task, requeue=True)


def _ignore(task):
    raise Ignore


def _report_progress(task, flag):
    task.update_state(state="PROGRESS", meta={"done": 1})
    _wait(task, flag)


def _wait_and_retry(task, flag):
    _wait(task, flag)
    record("retrying", current_tenant())
    _retry(task)


def _crash(task, after=0):
    time.sleep(after)
    os.kill(os.getpid(), signal.SIGKILL)


STEPS = {
    "wait": _wait,
    "query later": _query_later,
    "fail": _fail,
    "retry": _retry,
    "retry in transaction": _retry_in_transaction,
    "wait and retry": _wait_and_retry,
    "reject": _reject,
    "reject once": _reject_once,
    "ignore": _ignore,
    "progress": _report_progress,
    "send": lambda task, other: signature(other, app=task.app).delay(),
    "replace": lambda task, other: task.replace(signature(other, app=task.app)),
    "sleep": lambda task, seconds: time.sleep(seconds),
    "crash": _crash,
}


def perform(task, label, *steps):
    with open_journal() as journal:
        key = current_tenant()
        earlier = sum(words[:2] == (key, label) for words in steps and journal.said("start"))
        journal.say("start", key, label, current_scope(), task.request.retries)
    if earlier < len(steps):
        name, *arguments = steps[earlier]
        STEPS[name](task, *arguments)
    return label


class Hooked(Task):
    def __call__(self, *args, **kwargs):
        self.record("call")
        return {"wrapped": super().__call__(*args, **kwargs)}

    def before_start(self, *args):
        self.record("before_start")

    def on_success(self, *args):
        self.record("on_success")

    def on_failure(self, *args):
        self.record("on_failure")

    def after_return(self, *args):
        self.record("after_return")

    def record(self, hook):
        record("hook", self.request.id, hook, current_tenant(), current_scope())


def _define(name, **options):
    return shared_task(name=f"{__name__}.{name}", bind=True, **options)(perform)


work = _define("work")
send_mail = _define("send_mail")
hooked = _define("hooked", base=Hooked)
late = _define("late", acks_late=True)
redelivered = _define("redelivered", acks_late=True, reject_on_worker_lost=True)
automatic = _define("automatic", autoretry_for=[ValueError], max_retries=1, default_retry_delay=0)
hourly = _define("hourly", rate_limit="1/h")
throttled = _define("throttled", rate_limit="20/s")


@shared_task
def add(x, y):
    return x + y


@shared_task
def total(numbers):
    return sum(numbers)


@shared_task
def describe(*args, **kwargs):
    return repr((args, kwargs))


@shared_task(bind=True)
def read_request(self, *names):
    return [getattr(self.request, name) for name in names]


@shared_task
def on_error(request, exc, traceback):
    """Celery calls an errback with these parameters directly, instead of sending it."""
    record("errback", current_tenant(), request.id, type(exc).__name__)


@shared_task(bind=True, autoretry_for=[ConnectionError], max_retries=2, default_retry_delay=0)
def log_in_to(self, how, password):
    """Retry twice in the given way, and then succeed or give up."""
    if self.request.retries == 2 and not how.startswith("give up"):
        return "logged in"
    if how == "autoretry":
        raise ConnectionError
    if how == "new arguments":
        raise self.retry(args=[how, f"{password}!"], kwargs={})
    if how == "own argsrepr":
        raise self.retry(argsrepr="()")
    try:
        raise self.retry()
    except self.MaxRetriesExceededError as error:
        if how == "give up with another error":
            raise PermissionError from error
        raise
