"""Make a store fail in the middle of an operation."""

import itertools
from contextlib import contextmanager

from django.db import connections

from vtrr_django import StoreUnavailable

WHY = "the store went away"


def fail_at(monkeypatch, owner, name, call_number):
    """Make one call of a function or method raise StoreUnavailable."""
    original, calls = getattr(owner, name), itertools.count(1)

    def fail(*args, **kwargs):
        if next(calls) == call_number:
            raise StoreUnavailable(WHY)
        return original(*args, **kwargs)

    monkeypatch.setattr(owner, name, fail)


def fail_after(monkeypatch, owner, name, done):
    """Make a method raise StoreUnavailable and report that it had handled ``done`` jobs."""

    def fail(*args, **kwargs):
        error = StoreUnavailable(WHY)
        error.done = done
        raise error

    monkeypatch.setattr(owner, name, fail)


@contextmanager
def missing_table(model, alias):
    """Hide a model's table, as if the database had not been migrated."""

    def rename(old, new):
        with connections[alias].cursor() as cursor:
            cursor.execute(f"ALTER TABLE {old} RENAME TO {new}")

    rename(model._meta.db_table, "hidden_table")
    try:
        yield
    finally:
        rename("hidden_table", model._meta.db_table)
