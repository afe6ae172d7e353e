"""Move a ``msg_id`` to a leased job. See :meth:`Engine.take_msg_id`."""

from __future__ import annotations

from django.db import IntegrityError

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import Conflict
from vtrr_django.engines.sql.lookups import Lookup, update_all
from vtrr_django.models.tables import JOB, LEASED


def take_msg_id(
    cursor: Cursor, *, queue: str, job_id: str, token: str, msg_id: str, spare: str
) -> bool:
    """Return whether the job has the ``msg_id`` now."""
    own = Lookup(JOB, "id", "seq, token", lock=cursor.dialect.lock_wait)
    seqs = [seq for seq, current in own.rows(cursor, queue, [job_id]) if current == token]
    if not seqs:
        return False
    for seq, other in Lookup(JOB, "msg_id", "seq, id").rows(cursor, queue, [msg_id]):
        if other == job_id:
            return True
        waiting = f" AND state + 0 <> {LEASED}"
        if not update_all(cursor, "msg_id = %s", [spare + other], [seq], waiting):
            return False
    try:
        update_all(cursor, "msg_id = %s", [msg_id], seqs)
    except IntegrityError as error:
        raise Conflict("Another job took the same msg_id.") from error
    return True
