"""End the lease of a prefork process that has died, if its queue has a ``LIMIT``.

The lease would otherwise keep other tenants' jobs from starting until it expired. The worker's main
process must not use the store, so it names the lease in a trigger.
"""

from __future__ import annotations

import hashlib
from typing import Any, Final

from vtrr_django.contrib.celery.broker import CRASHED
from vtrr_django.domain.job import Renewal
from vtrr_django.queues.queue import Queue

KILL_SECONDS: Final = 2.0
"""How long that trigger waits, because Celery reports a time limit before it kills the process."""


def token_prefix(trigger_id: str, pid: int | None) -> str:
    """Return the start of the tokens that one process gets for one message."""
    return hashlib.sha256(f"{trigger_id} {pid}".encode()).hexdigest()[:12]


def end_lost_leases(queue: Queue, request: Any) -> None:
    """Reclaim the leases that a trigger names, exactly as if they had expired."""
    prefix = request.get(CRASHED) or (request.headers or {}).get(CRASHED, "")

    def reclaim(deadline: float) -> None:
        leases = queue.engine.leases_with_prefix(prefix)
        renewals = [Renewal(job_id=job_id, token=token) for token, job_id in leases.items()]
        queue.engine.renew(renewals, lease_seconds=0)
        queue.source.reclaim_before(deadline)

    if prefix:  # A new process first extends all leases, which must not include these afterwards.
        queue.source.with_grace(reclaim)
