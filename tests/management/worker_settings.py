"""Only the apps and servers that a worker needs, because each of its processes loads them."""

import os

from tests.management.settings import *  # noqa: F403
from tests.management.settings import DATABASES, VTRR

INSTALLED_APPS = ["vtrr_django", "tests.app", *os.environ.get("VTRR_TEST_EXTRA_APP", "").split()]
MIDDLEWARE = TEMPLATES = []
_queues = VTRR.get("QUEUES", {}).values()
_aliases = {"default", *(queue.get("DATABASE") for queue in _queues)}
DATABASES = {alias: database for alias, database in DATABASES.items() if alias in _aliases}
if not any(queue.get("ENGINE") == "redis" for queue in _queues):
    CACHES = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}
