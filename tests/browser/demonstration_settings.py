"""The queues of the pictures in the manual."""

from typing import Any

SETTINGS: dict[str, Any] = {
    "uploads": {"ENGINE": "orm", "SHARES": {"acme": 2, "globex": 2}},
    "emails": {"ENGINE": "redis"},
    "reports": {"ENGINE": "orm", "PARTITION_LIMIT": 2},
}

TENANT_NAMES = {
    "acme": "Acme Corp",
    "globex": "Globex Inc",
    "initech": "Initech LLC",
    "umbrella": "Umbrella Ltd",
    "hooli": "Hooli Cloud",
    "stark": "Stark Industries",
    "wayne": "Wayne Group",
}
