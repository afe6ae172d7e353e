"""Check many queues for work in one query."""

from __future__ import annotations

from collections.abc import Sequence

from vtrr_django.db.cursor import Cursor
from vtrr_django.engines.shared.lookups import first_values
from vtrr_django.models.tables import JOB, NOT_ACTIVATED, READY, SCHEDULED


def idle_queues(cursor: Cursor, names: Sequence[str]) -> set[str]:
    """Return the queues that have no ready job, no due job and no lease.

    A read doesn't show whether workers can renew their leases, so it could hide an outage.
    """
    using = cursor.dialect.using
    selects = [
        f"SELECT scheduled_at FROM {JOB}{using('vtrr_job_due')} "
        f"WHERE queue = %s AND state = {state} ORDER BY scheduled_at"
        for state in (READY, SCHEDULED)
    ]
    selects.append(
        f"SELECT lease_expires_at FROM {JOB}{using('vtrr_job_lease')} "
        f"WHERE queue = %s AND lease_expires_at > {NOT_ACTIVATED} ORDER BY lease_expires_at"
    )
    return {
        name
        for name, now, ready, due, lease in first_values(cursor, names, selects)
        if ready is None and lease is None and (due is None or due > now)
    }
