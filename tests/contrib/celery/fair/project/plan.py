"""The configuration of one run of the project. A test passes it on in the environment."""

from __future__ import annotations

import json
import os
from dataclasses import asdict, dataclass, field
from typing import Any

from kombu import Exchange, Queue

PROJECT = __name__.rpartition(".")[0]
VARIABLE = "VTRR_TEST_FAIR"


@dataclass(frozen=True, kw_only=True)
class Plan:
    """The Celery queues "main" and "mail" are fair, and "plain" is not.

    Attributes:
        run: The prefix of all queue names, which separates runs that share a server.
        store: The settings of both of our queues.
        vtrr: Global entries of ``settings.VTRR``.
        celery: Celery settings.
        fair: Arguments for ``make_fair()``, or None for a project that doesn't call it.
    """

    run: str
    journal: str
    store: dict[str, Any]
    vtrr: dict[str, Any] = field(default_factory=dict)
    celery: dict[str, Any] = field(default_factory=dict)
    fair: dict[str, Any] | None = field(default_factory=dict)

    def celery_queue(self, name: str) -> str:
        return f"{self.run}.{name}"

    def our_queue(self, name: str) -> str:
        return f"{self.run}-{name}"

    @property
    def mapping(self) -> dict[str, str]:
        return {self.celery_queue(name): self.our_queue(name) for name in ("main", "mail")}

    def vtrr_settings(self) -> dict[str, Any]:
        return {**self.vtrr, "QUEUES": dict.fromkeys(self.mapping.values(), self.store)}

    def celery_settings(self) -> dict[str, Any]:
        main, mail, plain = map(self.celery_queue, ("main", "mail", "plain"))
        topic = Exchange(f"{self.run}.topic", type="topic")
        return {
            "task_default_queue": main,
            "task_queues": [
                Queue(main),
                Queue(mail, topic, routing_key="mail.#"),
                Queue(plain, topic, routing_key="*.plain"),
            ],
            "task_routes": {f"{PROJECT}.tasks.send_mail": {"queue": mail}},
            "accept_content": ["json", "pickle", "yaml"],
            "control_exchange": self.run,
            "event_exchange": f"{self.run}.events",
            # RabbitMQ 4 rejects queues that are neither durable nor exclusive.
            "control_queue_exclusive": True,
            "event_queue_exclusive": True,
            "broker_connection_retry_on_startup": True,
            "result_chord_retry_interval": 0.05,
            "worker_lost_wait": 0.1,
            **self.celery,
        }

    def environment(self) -> dict[str, str]:
        return {VARIABLE: json.dumps(asdict(self))}


def current() -> Plan:
    return Plan(**json.loads(os.environ[VARIABLE]))
