"""``RELIABLE_ENQUEUE``: keep Redis and the database's records in step.

A record is inserted once, and only maintenance confirms and deletes it. Leases, retries and
outcomes don't touch it, so they cost no query. Workers instead take their jobs back in a *roll
call* after a loss.
"""

from __future__ import annotations

from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.engines.redis.records.leases import SavedLeases
from vtrr_django.engines.redis.records.rebuilding import Rebuilder
from vtrr_django.engines.redis.records.receipts import Receipts
from vtrr_django.engines.redis.records.settings import SavedSettings
from vtrr_django.engines.redis.records.verifying import Verifier
from vtrr_django.engines.shared.records import JobRecords


class RedisRecords:
    """The parts of one queue. Without the setting, they only finish with the remaining rows."""

    def __init__(self, commands: Commands, config: QueueConfig) -> None:
        self.rows = JobRecords(commands.queue, config, commands.store_id)
        self.settings = SavedSettings(commands, self.rows.store)
        self.leases = SavedLeases(commands.queue, self.rows.store)
        self.verifier = Verifier(
            commands, self.rows.store, self.settings, self.leases, config.reliable_enqueue
        )
        self.receipts = Receipts(commands, self.rows, self.verifier)
        self.rebuilder = Rebuilder(commands, self.rows, self.verifier, self.receipts, self.leases)
        commands.on_unverified = self.verifier.verify
