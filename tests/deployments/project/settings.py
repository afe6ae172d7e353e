"""A worker's settings, with this project as its only app."""

from tests.management.worker_settings import *  # noqa: F403

INSTALLED_APPS = ["vtrr_django", "tests.deployments.project"]
SILENCED_SYSTEM_CHECKS = ["vtrr.E009"]  # HEARTBEAT=False needs time limits.
ALLOWED_HOSTS = ["127.0.0.1"]
