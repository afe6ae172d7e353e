"""A worker's settings, with this project as its only app."""

import json
import os

from tests.management.worker_settings import *  # noqa: F403
from tests.management.worker_settings import DATABASES

INSTALLED_APPS = ["vtrr_django", "tests.deployments.project"]
SILENCED_SYSTEM_CHECKS = ["vtrr.E009"]  # HEARTBEAT=False needs time limits.
ALLOWED_HOSTS = ["127.0.0.1"]
for _database in DATABASES.values():
    _database |= json.loads(os.environ.get("VTRR_TEST_LOGIN", "{}"))
