"""The result of a health check."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final, Literal, TypeAlias

from vtrr_django.domain.http.protocol import time_to_text

Status = Literal["ok", "warning", "critical"]

STATUSES: Final[tuple[Status, ...]] = ("ok", "warning", "critical")
"""From best to worst. The index is the exit status of ``vtrr_health``."""


Fact: TypeAlias = "float | str | datetime | None"


def worst(statuses: Iterable[Status]) -> Status:
    """Return the worst status, or "ok" if there is none."""
    return max(statuses, key=STATUSES.index, default="ok")


@dataclass(frozen=True, kw_only=True, slots=True)
class Finding:
    """The result of one check.

    Attributes:
        id: "store", "database", "workers", "backlog", "age", "starving", "limits", "reclaim",
            "tenants", "rate", "locks", "orphans", "lost", "outbox", "unsent", "beat", "schedules"
            or "paused_tasks". A finding about the whole report has the ID "settings".
        status: "ok", "warning" or "critical".
        sentence: A description. It can include worker IDs and a store's error message, but never
            job arguments. Only "starving", "limits" and "orphans" name tenants.
        facts: The values listed in docs/reference/monitoring.md. Durations are in seconds, and
            unknown values are None.
    """

    id: str
    status: Status
    sentence: str
    facts: Mapping[str, Fact] = field(default_factory=dict)

    def as_dict(self) -> dict[str, Any]:
        """Return a JSON-serializable dictionary. Timestamps are RFC 3339 in UTC."""
        facts = {name: _to_json(fact) for name, fact in self.facts.items()}
        return {
            "id": self.id,
            "status": str(self.status),
            "sentence": self.sentence,
            "facts": facts,
        }


def finding(id: str, status: Status, sentence: str, **facts: Fact) -> Finding:
    """Create a finding with its facts as keyword arguments."""
    return Finding(id=id, status=status, sentence=sentence, facts=facts)


def _to_json(fact: Fact) -> float | str | None:
    if isinstance(fact, datetime):
        return time_to_text(fact)
    return round(fact, 3) if isinstance(fact, float) else fact


@dataclass(frozen=True, kw_only=True, slots=True)
class QueueHealth:
    """The findings for one queue."""

    queue: str
    findings: tuple[Finding, ...]

    @property
    def status(self) -> Status:
        """The worst status of the findings."""
        return worst(finding.status for finding in self.findings)


@dataclass(frozen=True, kw_only=True, slots=True)
class HealthReport:
    """The result of ``check_health()``.

    Attributes:
        queues: The result for each queue, in the order of the settings.
        findings: Errors that prevented the whole check.
    """

    queues: tuple[QueueHealth, ...]
    findings: tuple[Finding, ...] = ()

    @property
    def status(self) -> Status:
        """The worst status in the report."""
        parts: list[QueueHealth | Finding] = [*self.queues, *self.findings]
        return worst(part.status for part in parts)

    def as_dict(self) -> dict[str, Any]:
        """Return a JSON-serializable dictionary."""

        def serialize(findings: Iterable[Finding]) -> list[dict[str, Any]]:
            return [finding.as_dict() for finding in findings]

        return {
            "status": self.status,
            "findings": serialize(self.findings),
            "queues": [
                {
                    "queue": queue.queue,
                    "status": queue.status,
                    "findings": serialize(queue.findings),
                }
                for queue in self.queues
            ],
        }
