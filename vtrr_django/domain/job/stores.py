"""What one store holds of a queue. A queue has several stores while it moves."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

DATABASE_STORE: Final = "database"
"""The ``store_id`` of a queue whose jobs are in its ``DATABASE``."""

UNSENT_STORE: Final = "unsent"
"""What rows name as the store of a job that ``RELIABLE_ENQUEUE`` has not sent yet."""

MAX_STORE_ID_LENGTH: Final = 255


@dataclass(frozen=True, kw_only=True)
class Inventory:
    """A store's job counts, and what operators have set there.

    ``tenants`` has the result of :func:`tenant_settings` for each tenant that has any.
    """

    ready: int = 0
    scheduled: int = 0
    leased: int = 0
    paused: bool = False
    tenants: dict[str, dict[str, Any]] = field(default_factory=dict)

    @property
    def jobs(self) -> int:
        return self.ready + self.scheduled + self.leased


class Census(NamedTuple):
    """A store's number of live jobs, and whether it has doubled or halved since it was saved.

    Unless the store ``is_intact``, it is new or has lost data, and its jobs aren't counted.
    """

    jobs: int
    is_intact: bool
    has_changed: bool


def tenant_settings(
    paused: bool, share: float | None, limit: int | None, rate: str | None
) -> dict[str, Any]:
    """Return those of a tenant's settings that are set."""
    values = {"paused": paused, "share": share, "limit": limit, "rate": rate}
    return {name: value for name, value in values.items() if value}
