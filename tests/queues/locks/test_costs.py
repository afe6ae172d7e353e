"""How many statements it takes to enqueue one job with a lock."""

import pytest
from django.db import connections
from django.test.utils import CaptureQueriesContext

from tests.queues.locks.helpers import put, run

STATEMENTS = {"sqlite": (3, 4), "postgres": (1, 1), "mariadb": (3, 4), "redis": (6, 7)}
"""For a free lock and for one that has a holder, without those that begin and commit."""


def statements(queue, label):
    with CaptureQueriesContext(connections[queue.config.database]) as queries:
        put(queue, label)
    return len([one for one in queries if one["sql"].split()[0] not in ("BEGIN", "COMMIT")])


@pytest.mark.stores(*STATEMENTS)
def test_enqueuing_one_job_takes_few_statements(store, queue):
    put(queue, "A")  # The first enqueue also registers a Redis queue.
    run(queue, "A")
    assert (statements(queue, "B"), statements(queue, "C")) == STATEMENTS[store.name]
    run(queue, "B", "C")
