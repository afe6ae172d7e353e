"""Assemble the ``.sql`` files of this folder, and install them after each ``migrate``.

In the files, ``:NAME`` is one of the constants below, and each routine's name starts with
``vtrr_v_``. A hash of the source replaces the ``v``, so that releases can run side by side. No
routine depends on a table's type, so they don't get in the way of migrations or ``pg_restore``.
"""

from __future__ import annotations

import hashlib
import json
import logging
import re
from functools import cache
from importlib import resources

from django.db import DatabaseError, connections, router, transaction
from django.db.backends.utils import CursorWrapper

from vtrr_django.db import planner, timeouts
from vtrr_django.db.failover import is_forbidden
from vtrr_django.domain import values
from vtrr_django.domain.attempts import MAX_LOG_LENGTH
from vtrr_django.domain.job import locks
from vtrr_django.domain.job.batch_status import BATCH_MARK
from vtrr_django.domain.job.stores import DATABASE_STORE
from vtrr_django.domain.leasing import fairness, rate_bucket, rounds
from vtrr_django.domain.leasing.request import PREFETCH_BYTES
from vtrr_django.domain.settings import rates
from vtrr_django.engines.shared import history
from vtrr_django.engines.sql import arrivals, overlap, partition_rows
from vtrr_django.engines.sql.candidates import ReadyJob
from vtrr_django.engines.sql.notify import CHANNEL
from vtrr_django.engines.sql.procedures import positions
from vtrr_django.models import Job, batches, tables

logger = logging.getLogger("vtrr_django.queue")

_FILES = (
    *("limits", "fairness", "rounds", "positions", "partitions", "slots", "cost", "finish"),
    *("overlap", "candidates", "heads", "picking", "lease", "locks", "exchange"),
    *("enqueue", "buckets"),
)
_CONSTANT = re.compile(r"(?<!:):([A-Z][A-Z_]+)\b")
_CREATE = re.compile(r"CREATE (FUNCTION|PROCEDURE) ")
_ANY_VERSION = "^vtrr_[0-9a-f]{8}_"

_LATEST_RELEASE = "vtrr_ca82dbca_"
"""The :func:`prefix` of the latest release, whose workers may run beside this version's."""

# Each statement must see what was committed while it waited for a lock.
_READ_COMMITTED = """IF current_setting('transaction_isolation') <> 'read committed' THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;"""

# See exchange.sql. Its value means nothing. Workers and pg_dump may use roles that only have
# the objects that existed before.
_SEQUENCE = "CREATE SEQUENCE IF NOT EXISTS {0}; GRANT SELECT, UPDATE ON SEQUENCE {0} TO PUBLIC;"

_INSTALLED = f"""
    SELECT substring(proname FROM '{_ANY_VERSION}'), 'ROUTINE ' || p.oid::regprocedure,
        pronamespace::regnamespace::text, p.oid
    FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace
    WHERE proname ~ '{_ANY_VERSION}' AND nspname = ANY(current_schemas(false))
        AND pg_has_role(proowner, 'USAGE')
    UNION ALL
    SELECT substring(relname FROM '{_ANY_VERSION}'), 'SEQUENCE ' || oid::regclass,
        relnamespace::regnamespace::text, oid
    FROM pg_class WHERE relname ~ '{_ANY_VERSION}commits$' AND pg_table_is_visible(oid)
        AND pg_has_role(relowner, 'USAGE')
    ORDER BY 4
"""
_STATE = f"""
    SELECT relnamespace::regnamespace::text,
        EXISTS (SELECT FROM pg_proc WHERE pronamespace = relnamespace AND proname = %s)
        AND to_regclass(%s) IS NOT NULL
    FROM pg_class WHERE oid = to_regclass('{tables.JOB}')
"""


def _constants() -> dict[str, object]:
    modules = {
        tables: "SCHEDULED READY LEASED NOT_ACTIVATED CLEAR_LEASE",
        fairness: "FIRST_TAG UNCONTESTED QUICK_SECONDS OVERHEAD OVERHEAD_BYTES MAX_LEAD_RUNS "
        "MAX_LEAD_SECONDS MAX_OWED_JOBS FRONT_SIZE",
        partition_rows: "COUNTED_SLOTS",
        locks: "NEAREST_LENDERS",
        locks.Stage: "HOLDING GRANTED WAITING",
        values: "MIN_PRIORITY",
        rounds: "ROUND_SIZE NUDGE ROUND_WIDTH",
        rate_bucket: "RESERVATION RETRY RETRY_BY_WEIGHT MIN_HOLD MAX_HOLD CREDIT WAKEUP_PRECISION",
        rates: "MAX_WAIT MAX_REFILL",
        overlap: "HORIZON_TURNS PREFETCH_FACTOR FIRST_PAUSE MAX_PAUSE STALLED_POLLS MAX_POLLS",
        positions: "MANY_ENTRIES MARGIN",
        arrivals: "MAX_ARRIVALS UNBLOCKED_IN_LEASE",
    }
    found = {name: getattr(one, name) for one, names in modules.items() for name in names.split()}
    # A cached plan is used whatever the statistics were when it was made. See db/planner.py.
    # An incremental sort would allow an index that only has the first columns of an ORDER BY.
    disabled = [*planner.SETTINGS, "enable_bitmapscan", "enable_incremental_sort"]
    settings = dict.fromkeys(disabled, "off")
    settings |= {"plan_cache_mode": "force_generic_plan", "lock_timeout": f"{timeouts.QUICK.lock}s"}
    return found | {
        "PREFETCH_BYTES": PREFETCH_BYTES,
        "BATCH_MARK": f"'{BATCH_MARK}'",
        "CHANNEL": f"'{CHANNEL}'",
        "DATABASE_STORE": f"'{DATABASE_STORE}'",
        "EMPTY_BUCKET": f"'{json.dumps(vars(rate_bucket.SharedBucket()))}'",
        "HISTORY_COLUMNS": ", ".join(history.HISTORY_COLUMNS),
        "MAX_LOG_LENGTH": MAX_LOG_LENGTH,
        "MEMBER_COMPLETED": batches.COMPLETED,
        "MEMBER_FAILED": batches.FAILED,
        "MEMBER_PENDING": batches.PENDING,
        "READY_JOB": ", ".join(ReadyJob._fields),
        "READ_COMMITTED": _READ_COMMITTED,
        "REPLACE_RESULT": ", ".join(f"{one} = excluded.{one}" for one in history.RESULTS.columns),
        "SETTINGS": " ".join(f"SET {name} TO '{value}'" for name, value in settings.items()),
        "SLOW_LOCK_TIMEOUT": f"'{timeouts.slow().lock}s'",
        "UNITS": f"'{json.dumps({unit: size for unit, (size, _) in rates.UNITS.items()})}'",
    }


def _source() -> str:
    folder, constants = resources.files(__package__), _constants()
    text = "\n".join((folder / f"{name}.sql").read_text(encoding="utf-8") for name in _FILES)
    text = re.sub(r" *--.*", "", text)  # Rewording a comment doesn't make a new version.
    return _CONSTANT.sub(lambda found: str(constants[found[1]]), text)


@cache
def prefix() -> str:
    """Return the name prefix of this release's routines, which has a hash of their source."""
    return f"vtrr_{hashlib.sha256(_source().encode()).hexdigest()[:8]}_"


def install(using: str) -> None:
    """Create the routines in the job table's schema. Without that table, drop all versions."""
    connection = connections[using]
    if connection.vendor != "postgresql" or not router.allow_migrate_model(using, Job):
        return
    try:
        with transaction.atomic(using), connection.cursor() as cursor:
            cursor.execute("SELECT pg_advisory_xact_lock(hashtext('vtrr_django procedures'))")
            cursor.execute(_STATE, [f"{prefix()}finish_and_lease", f"{prefix()}commits"])
            schema, is_installed = cursor.fetchone() or (None, False)
            if schema is None:
                cursor.execute(_INSTALLED)
                for _, installed, *_ in cursor.fetchall():
                    cursor.execute(f"DROP {installed}")
            elif not is_installed:
                _drop_old_versions(cursor, schema)
                source = _CREATE.sub(lambda at: f"CREATE OR REPLACE {at[1]} {schema}.", _source())
                source += _SEQUENCE.format(f"{schema}.vtrr_v_commits")
                source = source.replace("vtrr_v_", prefix())
                # An earlier migration's tables may lack columns.
                planner.execute_several(
                    connection, cursor, f"SET LOCAL check_function_bodies TO off; {source}"
                )
    except DatabaseError as error:
        if not is_forbidden(error):
            raise
        logger.warning("Could not install the procedures in database %r: %s", using, error)


def _drop_old_versions(cursor: CursorWrapper, schema: str) -> None:
    """Keep the version that was installed last, and the latest release's.

    Those are usually the same, but a restored dump doesn't show in which order they came.
    """
    cursor.execute(_INSTALLED)
    found = [(version, one) for version, one, where, _ in cursor.fetchall() if where == schema]
    for version, installed in found:
        if version not in (found[-1][0], _LATEST_RELEASE, prefix()):
            cursor.execute(f"DROP {installed}")
