"""System checks.

``manage.py check --tag vtrr`` runs those that need no connection. Add ``--deploy`` to connect to
Redis, or run ``manage.py check --database ALIAS`` to connect to a database.
"""

from __future__ import annotations

from django.core import checks
from django.core.checks import Tags

from vtrr_django.checks.beat import check_beat_rows, check_beat_scheduler
from vtrr_django.checks.celery import check_celery_app, check_celery_queues
from vtrr_django.checks.databases import check_database_versions, check_databases, check_router
from vtrr_django.checks.engines import check_engines, check_redis, check_redis_servers
from vtrr_django.checks.http import check_loopback, check_metrics, check_secrets
from vtrr_django.checks.isolation import check_isolation_defaults, check_isolation_options
from vtrr_django.checks.leases import check_leases, check_limits
from vtrr_django.checks.orphans import check_orphans_in_databases, check_orphans_in_stores
from vtrr_django.checks.schemas import check_tenant_schemas
from vtrr_django.checks.settings import (
    check_middleware,
    check_rates,
    check_settings,
    check_unused,
)
from vtrr_django.checks.tasks import check_tasks

TAG = "vtrr"


def register() -> None:
    """Register all checks; ``AppConfig.ready()`` calls it."""
    offline = (
        check_settings,
        check_secrets,
        check_engines,
        check_redis,
        check_unused,
        check_rates,
        check_middleware,
        check_databases,
        check_isolation_options,
        check_router,
        check_leases,
        check_limits,
        check_celery_queues,
        check_celery_app,
        check_beat_scheduler,
        check_tasks,
    )
    for check in offline:
        checks.register(check, TAG)
    checks.register(check_redis_servers, TAG, deploy=True)
    checks.register(check_loopback, TAG, deploy=True)
    checks.register(check_metrics, TAG, deploy=True)
    checks.register(check_orphans_in_stores, TAG, deploy=True)
    # Without TAG: Django 6.1 runs what is tagged "database" when one of its tags is asked for.
    checks.register(check_database_versions, Tags.database)
    checks.register(check_isolation_defaults, Tags.database)
    checks.register(check_beat_rows, Tags.database)
    checks.register(check_orphans_in_databases, Tags.database)
    checks.register(check_tenant_schemas, Tags.database)
