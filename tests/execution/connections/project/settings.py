"""The test settings, with ``VTRR_TEST_OPTIONS`` (JSON) added to PostgreSQL's ``OPTIONS``."""

import json
import os

from tests.management.settings import *  # noqa: F403
from tests.management.settings import DATABASES

DATABASES["postgres"]["OPTIONS"] |= json.loads(os.environ["VTRR_TEST_OPTIONS"])
INSTALLED_APPS = [
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "vtrr_django",
    "tests.execution.connections.project",
]
MIDDLEWARE: list[str] = []
DEBUG = True
