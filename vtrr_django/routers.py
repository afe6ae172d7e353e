"""A database router, for queues whose ``DATABASE`` is not the project's default one.

For example, with one SQLite file per queue, queues don't wait for each other's writes::

    DATABASES = {
        "default": {...},
        "mails": {"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / "mails.sqlite3"},
        "uploads": {"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / "uploads.sqlite3"},
    }
    DATABASE_ROUTERS = ["vtrr_django.routers.VTRRRouter"]
    VTRR = {"QUEUES": {"mails": {"DATABASE": "mails"}, "uploads": {"DATABASE": "uploads"}}}

Then ``manage.py migrate --database=mails`` and ``--database=uploads`` create the tables. Plain
``migrate`` only creates those for the records of Redis queues. Django records migrations as applied
even where it skips the tables. To move a queue to such a database later, run
``migrate vtrr_django zero --database=NAME`` and then ``migrate --database=NAME``.
"""

from __future__ import annotations

from typing import Any

from django.db import DEFAULT_DB_ALIAS
from django.db.models import Model

from vtrr_django.conf import get_settings
from vtrr_django.execution.connections import schemas

APP_LABEL = "vtrr_django"

RECORD_MODELS = ("jobrecord", "leaserecord", "queuerecord", "siterecord", "tenantrecord")
"""These are always in the default database too."""

FILE_ALIAS_PREFIX = "vtrr:"
"""The start of the database alias of a file that ``Liteworks(data_dir)`` opens."""


class VTRRRouter:
    """Route this app's models to the queues' databases. Other apps are not affected."""

    def db_for_read(self, model: type[Model], **hints: Any) -> str | None:
        """Return the database of the queues, when they share one."""
        # With several, Django falls back to the instance's database, then to "default".
        if model._meta.app_label != APP_LABEL:
            return None
        databases = queue_databases()
        return next(iter(databases)) if len(databases) == 1 else None

    db_for_write = db_for_read

    def allow_relation(self, obj1: Model, obj2: Model, **hints: Any) -> bool | None:
        """Relate rows of this app inside one database only; leave the rest to Django."""
        if obj1._meta.app_label == obj2._meta.app_label == APP_LABEL:
            return obj1._state.db == obj2._state.db
        return None

    def allow_migrate(self, db: str, app_label: str, **hints: Any) -> bool | None:
        """Create this app's tables where some queue needs them, and nowhere else."""
        if app_label != APP_LABEL:
            return None
        if db.startswith(FILE_ALIAS_PREFIX):
            return True
        # A copy in a tenant's schema would hide the tables that workers read.
        is_record = db == DEFAULT_DB_ALIAS and hints.get("model_name") in RECORD_MODELS
        return (is_record or db in queue_databases()) and not schemas.is_tenant_selected(db)


def queue_databases() -> set[str]:
    """Return the ``DATABASES`` aliases that queues use."""
    return {config.database for config in get_settings().queues.values()}
