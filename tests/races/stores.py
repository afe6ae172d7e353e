"""Which stores a test is about; each mark says why it is not about all."""

import pytest

from tests.contract.stores import SQL_STORES

many_writers = pytest.mark.stores("postgres", "mariadb")
"""Transactions of two callers write at the same time, so one could wait for the other.

For queues in Redis, callers' transactions are those of the default database.
"""

one_writer = pytest.mark.stores("sqlite")
"""A transaction that has written is the only one until it ends: the file has one lock."""

unhindered = pytest.mark.stores("postgres", "mariadb", "redis")
"""No verb has to wait for a caller who has enqueued in a transaction that is still open."""

partition_rows = pytest.mark.stores(*SQL_STORES)
"""The store keeps its candidates in partition rows, in transactions of their own."""

crossing_rows = pytest.mark.stores("postgres", "mariadb")
"""As ``partition_rows``, and the steps of two transactions can cross each other."""

other_levels = pytest.mark.stores("mariadb")
"""What a statement locks depends on the isolation level that a project has chosen."""
