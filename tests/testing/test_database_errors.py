"""A job has the same effects in a test's transaction as under a worker."""

from contextlib import suppress

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group, Permission
from django.db import DatabaseError, IntegrityError, connections, transaction

from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])


def add(db, name):
    Group.objects.using(db).create(name=name)


def duplicate(db):
    add(db, "a")
    add(db, "a")


def ordinary_exception(db):
    transaction.on_commit(lambda: add(db, "a"), using=db)
    raise LookupError


def caught_errors(db):
    with suppress(IntegrityError):
        duplicate(db)
    with suppress(DatabaseError), connections[db].cursor() as cursor:
        cursor.execute("SELECT * FROM missing")
    with suppress(IntegrityError):
        Group.objects.using(db).bulk_create([Group(name="x"), Group(name="a")], batch_size=1)
    with suppress(IntegrityError):
        async_to_sync(Group.objects.using(db).acreate)(name="a")
    for _ in Group.objects.using(db).filter(name="a").iterator(chunk_size=1):
        add(db, "b")


def foreign_key(db):
    def violate():
        Permission.objects.using(db).create(codename="x", content_type_id=999_999)

    with suppress(IntegrityError), transaction.atomic(db):
        add(db, "x")
        violate()
    add(db, "a")
    violate()
    add(db, "y")


def callbacks(db):
    with suppress(IntegrityError), transaction.atomic(db):
        transaction.on_commit(lambda: add(db, "x"), using=db)
        duplicate(db)
    with transaction.atomic(db):
        transaction.on_commit(lambda: add(db, "a"), using=db, robust=True)
        transaction.on_commit(lambda: add(db, "b"), using=db)
        with suppress(IntegrityError), transaction.atomic(db):
            transaction.on_commit(lambda: add(db, "y"), using=db)
            duplicate(db)
        add(db, "a")
    add(db, "c")


def careless_with_the_connection(db):
    add(db, "a")
    connections[db].close()
    transaction.atomic(db).__enter__()
    add(db, "x")


@pytest.mark.parametrize("worker", [False, pytest.param(True, marks=pytest.mark.slow)])
@pytest.mark.parametrize(
    ("body", "rows", "errors"),
    [
        (duplicate, "a", ["IntegrityError"]),
        (ordinary_exception, "a", ["LookupError"]),
        (caught_errors, "ab", []),
        (foreign_key, "a", ["IntegrityError"]),
        (callbacks, "abc", []),
        (careless_with_the_connection, "a", []),
    ],
)
def test_effects(store, make_queue, worker, body, rows, errors):
    queue, db = make_queue(RETRY=None), store.alias
    queue.task(lambda self: body(db)).enqueue(partition_key="a")
    if worker:
        assert queue.worker(burst=True).run().jobs == 1
    with transaction.atomic(db):
        transaction.on_commit(lambda: add(db, "the test's own callback"), using=db)
        run_jobs(queue)
        assert "".join(group.name for group in Group.objects.using(db).order_by("pk")) == rows
        failed = store.history(queue.name)["failed"]
        assert [job["error_class"].rpartition(".")[2] for job in failed] == errors
        assert len(connections[db].run_on_commit) == 1
        assert not Permission.objects.using(db).filter(codename="x").exists()
        transaction.set_rollback(True, db)
