"""A django-tenants project. It takes an empty database's name, runs jobs and prints the results."""

import json
import sys

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection
from django.test import Client as Browser

from tests import services
from vtrr_django import get_queue, tenant

APP = "tests.contrib.django_tenants.customers"


def configure(database):
    shared = ["django_tenants", APP, "django.contrib.contenttypes", "vtrr_django"]
    own = ["django.contrib.sessions"]
    engine = {"ENGINE": "django_tenants.postgresql_backend", "NAME": database}
    settings.configure(
        ALLOWED_HOSTS=["*"],
        DATABASES={"default": services.SERVICES["postgres"].settings() | engine},
        DATABASE_ROUTERS=["django_tenants.routers.TenantSyncRouter"],
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
        INSTALLED_APPS=shared + own,
        MIDDLEWARE=[
            "django_tenants.middleware.main.TenantMainMiddleware",
            "vtrr_django.middleware.tenant_middleware",
        ],
        ROOT_URLCONF=f"{APP}.tasks",
        SECRET_KEY="not a secret",
        SHARED_APPS=shared,
        TASKS={"default": {"BACKEND": "vtrr_django.backend.FairBackend", "QUEUES": []}},
        TENANT_APPS=own,
        TENANT_DOMAIN_MODEL="customers.Domain",
        TENANT_MODEL="customers.Client",
        VTRR={
            "QUEUES": {
                "default": {"RETRY": None},
                "short": {"SOFT_TIME_LIMIT": 0.3, "RETRY": None},
            },
            "TENANT_SCOPE": "documented.tenant_scope",
            "REQUEST_TENANT": "documented.request_tenant",
        },
    )
    django.setup()


def main(database):
    configure(database)
    from tests.contrib.django_tenants.customers import tasks
    from tests.contrib.django_tenants.customers.models import Client, Domain

    call_command("check", fail_level="WARNING", stdout=sys.stderr)
    with connection.schema_editor() as editor:
        editor.create_model(Client)
        editor.create_model(Domain)
    call_command("migrate_schemas", shared=True, verbosity=0)
    for name in ("acme", "globex", "gone"):
        client = Client(schema_name=name)
        client.save(verbosity=0)
        Domain.objects.create(domain=f"{name}.test", tenant=client)

    Browser().get("/", headers={"host": "acme.test"})
    connection.set_schema_to_public()
    with tenant("globex"):
        tasks.write.using(atomic=True).enqueue("atomic")
        results = {"hang": tasks.hang.using(queue_name="short").enqueue()}
    results["gone"] = tasks.write.using(partition_key="gone").enqueue("lost")
    Client.objects.get(schema_name="gone").delete()
    call_command("vtrr_worker", "--burst", verbosity=0)
    for name in ("acme", "globex"):
        results[name] = tasks.read.using(partition_key=name).enqueue()
    results["public"] = tasks.schema.enqueue()
    call_command("vtrr_worker", "--burst", verbosity=0)
    jobs = {
        name: get_queue(result.task.queue_name).find(result.id) for name, result in results.items()
    }
    json.dump({name: job.reason or job.result for name, job in jobs.items()}, sys.stdout)
    connection.close()


if __name__ == "__main__":
    main(sys.argv[1])
