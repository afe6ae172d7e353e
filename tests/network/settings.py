"""A worker's settings. VTRR_TEST_DATABASE has changes to the queue's database, as JSON."""

import json
import os

from tests.management.worker_settings import *  # noqa: F403
from tests.management.worker_settings import DATABASES, VTRR

INSTALLED_APPS = ["vtrr_django", "tests.network"]
DATABASES[VTRR["QUEUES"]["default"]["DATABASE"]] |= json.loads(os.environ["VTRR_TEST_DATABASE"])
