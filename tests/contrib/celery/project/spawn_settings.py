"""The project's settings, with a pool that spawns its processes."""

import sys

from tests.contrib.celery.project.plan import current
from tests.contrib.celery.project.settings import *  # noqa: F403 - a Django settings module

CELERY_WORKER_POOL_START_METHOD = "spawn"
CELERY_WORKER_PROC_ALIVE_TIMEOUT = 60
sys.modules[current().run] = sys.modules[__name__]  # Each process imports the tasks' __module__.
