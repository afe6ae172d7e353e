"""Tasks that record their effects in a journal outside the store.

A task with a gate waits until a file of that name exists, so that another release finishes it.
"""

import time
from contextlib import contextmanager
from datetime import date
from decimal import Decimal
from pathlib import Path

from django.conf import settings

import vtrr_django
from tests.races.journal import Journal
from vtrr_django import Discard, Snooze, current_tenant, get_queue

FOLDER = Path(settings.FOLDER)
CHECKOUT = Path(__file__).parents[3]
RELEASE = "new" if Path(vtrr_django.__file__).parents[1] == CHECKOUT else "old"
INVOICE = {"amount": Decimal("1.50"), "due": date(2030, 1, 2), "customer": "Zoë"}
ITEMS = range(6)

journal = Journal(FOLDER / "journal")
queue = get_queue("default")
crashing_queue = get_queue("crashing")


def record(kind, label):
    journal.say("ran", kind, label, RELEASE)


def check(label, found, expected):
    if found != expected:
        journal.say("wrong", f"{label} got {found!r} instead of {expected!r}")


def must_wait(label, gate):
    if gate is None or (FOLDER / gate).exists():
        return False
    journal.say("waiting", label)
    return True


def pay(label):
    record("step", label)
    return INVOICE


@contextmanager
def holding(lock, label):
    journal.say("entered", lock, label)
    yield
    journal.say("left", lock)


@queue.task
def plain(self, label, tenant, invoice):
    check(label, (current_tenant(), invoice), (tenant, INVOICE))
    record("job", label)


@queue.task
def paused(self, label):
    record("job", label)


@queue.task
def delayed(self, label, earliest):
    if time.time() < earliest:
        journal.say("wrong", f"{label} ran early")
    record("job", label)


@queue.task(max_retries=1)
def retried(self, label):
    if self.request.retries == 0:
        record("step", f"{label}/first attempt")
        raise self.retry(countdown=0.1)
    record("job", label)


@queue.task(lock="{lock}")
def locked(self, label, lock, gate=None):
    if must_wait(label, gate):
        raise Snooze(0.5)
    with holding(lock, label):
        time.sleep(0.02)
    record("job", label)


@queue.task
def resumable(self, label, gate):
    invoice = self.step("pay", pay, f"{label}/pay")
    totals = self.state("totals", {"sum": 0})
    for item in self.iterate("items", list(ITEMS)):
        if item == 3 and must_wait(label, gate):
            raise Snooze(0.5)
        time.sleep(0.02)
        record("step", f"{label}/{item}")
        totals["sum"] += item
    check(label, (invoice, totals["sum"]), (INVOICE, sum(ITEMS)))
    record("job", label)


@queue.task
def paged(self, label, gate):
    def fetch(cursor):
        number = cursor or 0
        url = f"https://files.test/{number}?signature={time.time()}"
        return [{"id": number, "url": url}], number + 1 if number + 1 in ITEMS else None

    for [file] in self.iterate("pages", fetch):
        self.step("download", record, "step", f"{label}/{file['id']}")
        if file["id"] == 3 and must_wait(label, gate):
            raise Snooze(0.5)
    record("job", label)


@queue.task(store_result=True)
def member(self, label, number, gate):
    if must_wait(label, gate):
        raise Snooze(0.5)
    record("job", label)
    return number


@queue.task
def callback(self, batch, label):
    results = sorted(job.result for job in queue.batch_results(batch["id"]))
    check(label, (batch["completed"], results), (len(ITEMS), list(ITEMS)))
    record("job", label)


@queue.task
def repairable(self, label, gate):
    if must_wait(label, gate):
        raise Discard("This failure is expected.")
    record("job", label)


@queue.task
def report(self, batch, label):
    record("job", f"{label}/run {batch['run']}: {batch['outcome']}")


@crashing_queue.task(lock="crash")
def crash(self, label, gate):
    invoice = self.step("pay", pay, f"{label}/pay")
    while must_wait(label, gate):  # Its worker is killed here.
        time.sleep(0.5)
    check(label, invoice, INVOICE)
    record("job", label)
