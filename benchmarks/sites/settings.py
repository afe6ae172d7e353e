"""The settings of every measured process. ``harness.Deployment`` sets ``VTRR_BENCH``."""

from __future__ import annotations

import json
import os
import sys

from tests.services import install_mysql_driver

_config = json.loads(os.environ["VTRR_BENCH"])
if _config.get("checkout"):
    sys.path.insert(0, _config["checkout"])

MODULE, REDIS_URL, LOGS = _config["module"], _config["redis"], _config["logs"]
VTRR = {"QUEUES": _config["queues"], **_config["settings"]}
DATABASES = _config["databases"]
if _port := os.environ.get("VTRR_BENCH_PORT"):
    DATABASES["default"] |= {"HOST": "127.0.0.1", "PORT": _port}
if DATABASES["default"]["ENGINE"].endswith("mysql"):
    install_mysql_driver()

_APPS = {
    "awa": [],
    "celery": [],
    "dj_queue": ["dj_queue"],
    "huey": [],
    "ox": ["django_ox"],
    "pgqueuer": [],
    "procrastinate": ["procrastinate.contrib.django"],
    "tasks": ["vtrr_django", "benchmarks.sites"],
    "tasks_db": ["django_tasks_db"],
    "upload_celery": [],
}
INSTALLED_APPS = _APPS.get(MODULE, ["vtrr_django"])

_TASK_BACKENDS = {
    "dj_queue": "dj_queue.backend.DjQueueBackend",
    "fair_backend": "vtrr_django.backend.FairBackend",
    "ox": "django_ox.backend.OxBackend",
    "tasks_db": "django_tasks_db.DatabaseBackend",
}
if MODULE in _TASK_BACKENDS:
    TASKS: dict[str, dict[str, object]] = {"default": {"BACKEND": _TASK_BACKENDS[MODULE]}}
if MODULE == "dj_queue":
    _WORKER = {"threads": 4, "prefetch_multiplier": 10, "polling_interval": 0.01}
    TASKS["default"]["OPTIONS"] = {"workers": [_WORKER], "preserve_finished_jobs": False}

if MODULE in ("pages", "features", "upload_celery", "upload_vtrr"):  # As in a new project.
    _CONTRIB = "django.contrib"
    INSTALLED_APPS += [
        f"{_CONTRIB}.{name}"
        for name in ("admin", "auth", "contenttypes", "messages", "sessions", "staticfiles")
    ]
    MIDDLEWARE = [
        "django.middleware.security.SecurityMiddleware",
        f"{_CONTRIB}.sessions.middleware.SessionMiddleware",
        "django.middleware.common.CommonMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        f"{_CONTRIB}.auth.middleware.AuthenticationMiddleware",
        f"{_CONTRIB}.messages.middleware.MessageMiddleware",
        "django.middleware.clickjacking.XFrameOptionsMiddleware",
    ]
    _PROCESSORS = [
        "django.template.context_processors.request",
        f"{_CONTRIB}.auth.context_processors.auth",
        f"{_CONTRIB}.messages.context_processors.messages",
    ]
    TEMPLATES = [
        {
            "BACKEND": "django.template.backends.django.DjangoTemplates",
            "APP_DIRS": True,
            "OPTIONS": {"context_processors": _PROCESSORS},
        }
    ]
    ROOT_URLCONF = f"benchmarks.sites.{MODULE}"
    STATIC_URL = "static/"
    ALLOWED_HOSTS = ["testserver"]

SECRET_KEY = "nothing outside a run is signed with it"
USE_TZ = True
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"stderr": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["stderr"], "level": "WARNING"},
    # The peer's worker silences this logger itself, so do the same for both sides.
    "loggers": {"django.tasks": {"level": "WARNING"}},
}
