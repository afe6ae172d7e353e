"""Settings of the example project.

Environment:
    VTRR_EXAMPLE_DATA: folder of the database, the uploads and the secret key;
        default ``.example-data/`` next to ``manage.py``, and ``redis/`` in there if the jobs
        are in Redis.
    VTRR_EXAMPLE_SECRET_KEY: the secret key; default: made once and kept in that folder.
    VTRR_EXAMPLE_DEBUG: ``1`` for Django's debug pages.
    VTRR_ENGINE: where the jobs are kept; default ``orm``, in the database, run by
        ``vtrr_worker``. ``redis``: in Redis, run by Celery.
    VTRR_EXAMPLE_REDIS: an empty Redis database, ``redis://[:password@]host:port/number``;
        default: the server that ``make serve`` starts.
"""

from __future__ import annotations

import os
from typing import Any

import django

from example_project import environment

BASE_DIR = environment.ROOT
DATA_DIR = environment.data_dir()
DATA_DIR.mkdir(mode=0o700, parents=True, exist_ok=True)

DEBUG = os.environ.get("VTRR_EXAMPLE_DEBUG") == "1"
ALLOWED_HOSTS = ["localhost", "127.0.0.1", "[::1]"]
_KEY_FILE = DATA_DIR / "secret-key"
SECRET_KEY = os.environ.get("VTRR_EXAMPLE_SECRET_KEY") or environment.secret_key(_KEY_FILE)

INSTALLED_APPS = [
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "django.contrib.messages",
    "django.contrib.humanize",
    "django.contrib.staticfiles",
    "vtrr_django",
    "example_project.uploads",
]

VTRR: dict[str, Any] = {
    "COST": "runtime",
    "TENANT_NAMES": "example_project.uploads.tenants.names",
    "QUEUES": {
        "uploads": {
            "COMPLETED_RETENTION": 10_000,
            "PARTITION_RETENTION": 100,
            # These jobs are too long to gain from prefetching, which would only delay some of them.
            "PREFETCH": 1,
        },
    },
}
if environment.engine() == "redis":
    CACHES = {
        "default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": environment.redis_url()}
    }
    CELERY_BROKER_URL = environment.redis_url()
    VTRR |= {"ENGINE": "redis", "CACHE": "default", "CELERY_QUEUE": True}
    CELERY_WORKER_HIJACK_ROOT_LOGGER = False  # LOGGING below is meant for workers, too

DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": DATA_DIR / "db.sqlite3",
        "OPTIONS": {
            "init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL;",
            "transaction_mode": "IMMEDIATE",
            "timeout": 20,
        },
        # A file in tests too, not memory: the threads of a worker open the same database.
        "TEST": {"NAME": DATA_DIR / "test.sqlite3"},
    },
}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"

MIDDLEWARE = [
    "django.middleware.security.SecurityMiddleware",
    "example_project.middleware.content_security_policy",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "django.middleware.clickjacking.XFrameOptionsMiddleware",
]
ROOT_URLCONF = "example_project.urls"
WSGI_APPLICATION = "example_project.wsgi.application"
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "DIRS": [BASE_DIR / "example_project" / "templates"],
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
            ],
        },
    },
]

AUTH_PASSWORD_VALIDATORS = [
    {"NAME": f"django.contrib.auth.password_validation.{name}"}
    for name in (
        "UserAttributeSimilarityValidator",
        "MinimumLengthValidator",
        "CommonPasswordValidator",
        "NumericPasswordValidator",
    )
]
LOGIN_URL = "login"
LOGIN_REDIRECT_URL = "uploads:index"
LOGOUT_REDIRECT_URL = "login"
# Browsers share cookies between ports, so avoid the names that other local projects use.
SESSION_COOKIE_NAME = "vtrr_example_session"
CSRF_COOKIE_NAME = "vtrr_example_csrf"
CSRF_COOKIE_HTTPONLY = True
X_FRAME_OPTIONS = "DENY"

# The worker prints the summary emails.
if django.VERSION >= (6, 1):
    MAILERS = {"default": {"BACKEND": "django.core.mail.backends.console.EmailBackend"}}
else:
    EMAIL_BACKEND = "django.core.mail.backends.console.EmailBackend"

USE_TZ = True
TIME_ZONE = "UTC"
LANGUAGE_CODE = "en"

STATIC_URL = "static/"
STATICFILES_DIRS = [BASE_DIR / "example_project" / "static"]
MEDIA_ROOT = DATA_DIR / "media"
FILE_UPLOAD_PERMISSIONS = 0o600
FILE_UPLOAD_DIRECTORY_PERMISSIONS = 0o700

UPLOADS_MAX_FILES = 200
UPLOADS_MAX_FILE_BYTES = 100 * 1024 * 1024
UPLOADS_MAX_REQUEST_BYTES = 200 * 1024 * 1024
# Above this number of files, Django rejects the request before the form can explain why.
DATA_UPLOAD_MAX_NUMBER_FILES = 5 * UPLOADS_MAX_FILES

LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "formatters": {"plain": {"format": "%(asctime)s %(levelname)s %(name)s: %(message)s"}},
    "handlers": {"console": {"class": "logging.StreamHandler", "formatter": "plain"}},
    "root": {"handlers": ["console"], "level": "WARNING"},
    "loggers": {
        "django.server": {"handlers": ["console"], "level": "WARNING", "propagate": False},
        "example_project": {"level": "INFO"},
        "vtrr_django": {"level": "INFO"},
    },
}
