"""Savepoints that share a name still behave like Django's."""

from contextlib import suppress

import pytest
from django.db import IntegrityError, transaction

from vtrr_django.db import savepoints
from vtrr_django.models import QueueTotals


@pytest.mark.psycopg2
@pytest.mark.stores("postgres")
def test_a_rollback_only_discards_its_own_rows_and_callbacks(store):
    alias, called = store.alias, []
    rows = QueueTotals.objects.using(alias)

    def write(name):
        transaction.on_commit(lambda: called.append(name), alias)
        rows.create(queue=name)

    with transaction.atomic(alias):
        with savepoints.atomic(alias):
            write("kept")
        with suppress(IntegrityError), savepoints.atomic(alias):
            write("outer")
            with suppress(IntegrityError), savepoints.atomic(alias):
                write("kept")
            write("outer")
    assert called == [row.queue for row in rows] == ["kept"]
