"""Check that the project's transactions see the jobs that have finished since they began."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from django.core import checks
from django.core.checks import CheckMessage
from django.db import connections

from vtrr_django.checks.utils import configured_queues

_SNAPSHOT_LEVELS = ("REPEATABLE READ", "SERIALIZABLE")


def check_isolation_options(**kwargs: Any) -> Iterator[CheckMessage]:
    """W033: ``OPTIONS`` sets an isolation level with which a ``msg_id`` can run twice."""
    for connection in _queue_connections():
        if level := _configured_level(connection):
            yield from _check_level(connection, level)


def check_isolation_defaults(
    *, databases: Sequence[str] | None = None, **kwargs: Any
) -> Iterator[CheckMessage]:
    """W033: The server's default is such a level, and ``OPTIONS`` doesn't replace it."""
    for connection in _queue_connections():
        if connection.alias in (databases or ()) and not _configured_level(connection):
            yield from _check_level(connection, _default_level(connection))


def _queue_connections() -> list[Any]:
    """Return the connections in whose transactions jobs are stored."""
    aliases = {config.database for _, config in configured_queues() if config.engine != "redis"}
    used = [connections[alias] for alias in connections if alias in aliases]
    return [connection for connection in used if connection.vendor in ("mysql", "postgresql")]


def _configured_level(connection: Any) -> str | None:
    options = connection.settings_dict["OPTIONS"]
    if connection.vendor == "mysql":
        return str(options.get("isolation_level", "read committed") or "")
    # The drivers number the levels differently.
    from django.db.backends.postgresql.psycopg_any import IsolationLevel  # noqa: PLC0415

    return next((one.name for one in IsolationLevel if one == options.get("isolation_level")), None)


def _default_level(connection: Any) -> str:
    sql = "SHOW default_transaction_isolation"
    if connection.vendor == "mysql":
        sql = "SHOW VARIABLES WHERE variable_name IN ('transaction_isolation', 'tx_isolation')"
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return str(cursor.fetchall()[0][-1])


def _check_level(connection: Any, level: str) -> Iterator[CheckMessage]:
    level = level.upper().replace("_", " ").replace("-", " ")
    if level not in _SNAPSHOT_LEVELS:
        return
    value, blocking = "IsolationLevel.READ_COMMITTED", ""
    if connection.vendor == "mysql":
        value, blocking = '"read committed"', " It can also block other tenants until the commit."
    yield checks.Warning(
        f"Transactions use {level}. An enqueue inside one may not see that another request has "
        f"just used its msg_id or id, so the job can run twice.{blocking}",
        hint=(
            f'Set "isolation_level" to {value}. Or enqueue such jobs in transaction.on_commit(), '
            "and silence this warning."
        ),
        obj=f"settings.DATABASES[{connection.alias!r}]['OPTIONS']",
        id="vtrr.W033",
    )
