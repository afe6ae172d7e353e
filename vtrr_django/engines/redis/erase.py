"""Delete a tenant's finished jobs."""

from __future__ import annotations

from collections.abc import Iterator

from vtrr_django.db.cursor import Row
from vtrr_django.db.store import Store
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.engines.redis.outbox import Outbox
from vtrr_django.engines.shared.erase import erase_history


def erase_tenant(
    commands: Commands, outbox: Outbox, store: Store, key: str
) -> Iterator[dict[str, int]]:
    """Delete tenant ``key``'s finished jobs. Yield each chunk's counts by kind."""

    def release_ids(jobs: list[Row]) -> None:
        commands.run("erase_ids", *(value or "" for job in jobs for value in job))

    for _ in outbox.drain():
        yield {}
    yield from erase_history(store, commands.queue, key, release_ids)
    cursor = 0  # This doesn't yield, because a scan that restarts after a timeout might never end.
    while cursor := int(commands.run("erase_reasons", cursor)):
        pass
