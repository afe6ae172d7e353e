"""A project that both releases run. It may only use the previous release's public interfaces."""

import json
import os

_site = json.loads(os.environ["VTRR_TEST_SITE"])

FOLDER = _site["folder"]
DATABASES = {"default": _site["database"]}
INSTALLED_APPS = ["vtrr_django", "tests.upgrade.project"]
SECRET_KEY = "not a secret"
VTRR = {
    "QUEUES": {
        "default": _site["queue"] | {"PARTITION_LIMIT": 3, "COMPLETED_RETENTION": 1_000_000},
        "crashing": _site["queue"] | {"LEASE_SECONDS": 5, "RECLAIM_INTERVAL": 1, "LIMIT": 1},
    }
}
