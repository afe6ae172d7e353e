import json
import os

import structlog

from tests.settings import *  # noqa: F403
from tests.settings import DATABASES

DATABASES = {"default": DATABASES["default"]}
CACHES = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}
INSTALLED_APPS = ["django_structlog", "vtrr_django", "tests.context.project"]
MIDDLEWARE = [
    "tests.context.project.web.tracing_middleware",
    "django_structlog.middlewares.RequestMiddleware",
]
TEMPLATES = []
ALLOWED_HOSTS = ["testserver"]
ROOT_URLCONF = "tests.context.project.web"
DJANGO_STRUCTLOG_CELERY_ENABLED = DJANGO_STRUCTLOG_TRUST_UPSTREAM_REQUEST_ID = True

VTRR = {
    "QUEUES": {"default": json.loads(os.environ["VTRR_TEST_QUEUE"])},
    "CONTEXT": [
        "vtrr_django.contrib.opentelemetry.OpenTelemetryPropagator",
        "vtrr_django.contrib.structlog.StructlogPropagator",
        "tests.context.project.telemetry.user",
    ],
}

LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "filters": {"job": {"()": "vtrr_django.JobLogFilter"}},
    "handlers": {"file": {"()": "tests.context.project.telemetry.LogFile", "filters": ["job"]}},
    # Celery replaces the root logger's handlers, but not these.
    "loggers": {name: {"handlers": ["file"], "level": "INFO"} for name in ("shop", "vtrr_django")},
}
structlog.configure(
    processors=[structlog.contextvars.merge_contextvars, structlog.stdlib.render_to_log_kwargs],
    logger_factory=structlog.stdlib.LoggerFactory(),
)
