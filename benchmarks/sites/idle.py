"""vtrr-django with many queues, on PostgreSQL or MariaDB."""

from __future__ import annotations

from typing import Any

from django.conf import settings
from django.db import connection

from benchmarks.sites import jobs, vtrr
from vtrr_django import get_queue

send_timed, work = vtrr.send_timed, vtrr.work


def report_progress(self: Any) -> None:
    self.progress(1, 2)
    jobs.sleep(0.7)  # The worker saves it meanwhile.


_tasks = [get_queue(name).task(report_progress) for name in settings.VTRR["QUEUES"]]


def send_to_each_queue() -> int:
    for task in _tasks:
        task.enqueue(partition_key="small")
    connection.close()  # This makes the server count its transactions now.
    return len(_tasks)


def read_counters() -> list[int]:
    """Return the database's transactions so far, and the connections of other processes.

    MariaDB counts statements instead, and only for the whole server.
    """
    with connection.cursor() as cursor:
        if connection.vendor == "mysql":
            cursor.execute("SHOW GLOBAL STATUS")
            status = dict(cursor.fetchall())
            return [int(status["Questions"]), int(status["Threads_connected"]) - 1]
        cursor.execute(
            "SELECT xact_commit + xact_rollback, numbackends - 1 FROM pg_stat_database "
            "WHERE datname = current_database()"
        )
        return list(cursor.fetchone())
