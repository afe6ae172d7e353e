"""Scenarios of the django-tenants project. The argument is the name of one."""

import json
import sys
from contextlib import ExitStack
from functools import partial

import django
from django.core.management import call_command
from django.db import connection, transaction
from django.test import override_settings
from django_tenants.utils import get_tenant_domain_model, get_tenant_model, schema_context

from tests.contrib.django_tenants.celery import app, fan_out, triggered, work
from tests.contrib.django_tenants.customers.urls import in_view
from vtrr_django import get_queue, tenant

run_worker = partial(call_command, "vtrr_worker", "--burst", verbosity=0)


def create_tenants():
    call_command("check", fail_level="WARNING", stdout=sys.stderr)
    with connection.schema_editor() as editor:
        editor.create_model(get_tenant_model())
        editor.create_model(get_tenant_domain_model())
    call_command("migrate_schemas", shared=True, verbosity=0)
    for name in ("acme", "globex", "gone"):
        client = get_tenant_model()(schema_name=name)
        client.save(verbosity=0)
        client.domains.create(domain=f"{name}.test")


class ReleasedRouter:
    """What VTRRRouter did in 0.2.0."""

    def allow_migrate(self, db, app_label, **hints):
        return app_label == "vtrr_django" or None


def new_tenant():
    get_tenant_model()(schema_name="initech").save(verbosity=0)


def new_tenants_jobs():
    from tests.contrib.django_tenants.customers.tasks import queue_task

    with schema_context("initech"):
        queue_task.enqueue("single")
        with get_queue().batch():
            queue_task.enqueue("member")


def scopes():
    from tests.contrib.django_tenants.customers import tasks

    in_view(lambda: tasks.write.enqueue("view", True))
    with tenant("globex"):
        tasks.write.using(atomic=True).enqueue("atomic")
        results = {"hang": tasks.hang.using(queue_name="short").enqueue()}
    results["gone"] = tasks.write.using(partition_key="gone").enqueue("lost")
    get_tenant_model().objects.get(schema_name="gone").delete()
    run_worker()
    for name in ("acme", "globex"):
        results[name] = tasks.read.using(partition_key=name).enqueue()
    results["public"] = tasks.schema.enqueue()
    run_worker()
    jobs = {
        name: get_queue(result.task.queue_name).find(result.id) for name, result in results.items()
    }
    json.dump({name: job.reason or job.result for name, job in jobs.items()}, sys.stdout)


def search_paths():
    from tests.contrib.django_tenants.customers.tasks import search_path

    results = [search_path.using(partition_key=key).enqueue() for key in ("a", "b", "c")]
    with override_settings(TENANT_LIMIT_SET_CALLS=True):
        run_worker()
    json.dump([get_queue().find(result.id).result for result in results], sys.stdout)


def switch_schemas(send):
    """Call ``send(label)`` after the usual ways to switch."""
    in_globex, in_public = schema_context("globex")(send), schema_context("public")(send)
    in_view(lambda: (in_globex("switched"), send("switched back"), in_public("public")))
    in_view(lambda: in_globex("asgi"), asgi=True)
    in_globex("command")


def switch_back(send):
    """Select the schema that was current before a ``tenant()`` block."""
    with tenant("acme"), schema_context("acme"), schema_context("public"):
        send("back to public")
    in_view(lambda: tenant("globex")(schema_context("acme")(send))("back to the view's"))


def send_on_commit(send):
    """Register callbacks in blocks that end before the transaction of acme's view does."""

    def register(label, *blocks, call=send):
        with ExitStack() as stack:
            for block in blocks:
                stack.enter_context(block)
            transaction.on_commit(lambda: call(label))

    @transaction.atomic
    def view():
        register("callback, block first", tenant("globex"), schema_context("globex"))
        register("callback, schema first", schema_context("globex"), tenant("globex"))
        register("callback, inner switch", tenant("acme"), schema_context("globex"))
        register("callback, own switch", tenant("acme"), call=schema_context("globex")(send))
        register("callback, only a block", tenant("globex"))
        register("callback, only a switch", schema_context("globex"))

    in_view(view)


def own_tasks(name):
    from tests.contrib.django_tenants.customers import tasks

    send = getattr(tasks, name).enqueue
    switch_schemas(send)
    switch_back(send)
    send_on_commit(send)
    with tenant("initech"):  # Creating a schema selects it, and then the public one.
        get_tenant_model()(schema_name="initech").save(verbosity=0)
        send("new tenant")
    in_view(lambda: tenant("globex")(send)("block in a view"))
    with tenant("acme"), schema_context("acme"), schema_context("globex"):
        send("nested")
    tasks.fan_out.using(partition_key="acme").enqueue(name, "from a job")
    tasks.fan_out.enqueue(name, "from a job without a tenant")
    run_worker()


def numbered_tasks():
    from tests.contrib.django_tenants.customers.tasks import django_task

    with tenant(2), schema_context("globex"):
        django_task.enqueue("block")
    with schema_context("globex"):
        django_task.enqueue("no block")
    with transaction.atomic(), schema_context("globex"), tenant(2):
        transaction.on_commit(lambda: django_task.enqueue("callback"))
    run_worker()


def celery_switches():
    switch_schemas(work.delay)


def celery_tasks():
    from tenant_schemas_celery.scheduler import TenantAwareScheduler

    from tests.contrib.django_tenants.customers.tasks import django_task

    def view():
        with transaction.atomic(), schema_context("globex"):
            work.delay_on_commit("on commit")
        with schema_context("globex"):
            (work.si("retry", True) | work.si("chain")).delay()
        for schema in ("globex", "public"):
            work.apply_async([f"{schema} header"], headers={"_schema_name": schema})
        fan_out.delay("from a task")
        with tenant(None):
            django_task.using(queue_name="triggered").enqueue("trigger")
        app.send_task(triggered.name, ["converted"], queue="triggers")

    celery_switches()
    switch_back(work.delay)
    send_on_commit(work.delay)
    in_view(view)
    fan_out.delay("from a public task")
    entry = {"task": work.name, "args": ["beat"], "schedule": 60, "tenant_schemas": ["globex"]}
    scheduler = TenantAwareScheduler(app, lazy=True)
    scheduler.merge_inplace({"entry": entry})
    scheduler.apply_entry(*scheduler.schedule.values())
    # The first is what fdccdca stored after a switch. The second is a beat entry from its manual.
    work.apply_async(["stored"], headers={"vtrr_tenant": "acme", "_schema_name": "globex"})
    work.apply_async(["our header"], headers={"vtrr_tenant": "acme"})


def database_scheduler():
    from tenant_schemas_celery.db_scheduler import TenantAwareDatabaseScheduler

    call_command("migrate_schemas", verbosity=0)
    rows = TenantAwareDatabaseScheduler(app, lazy=True).enabled_models()
    json.dump({row.name: json.loads(row.headers)["_schema_name"] for row in rows}, sys.stdout)


if __name__ == "__main__":
    django.setup()
    globals()[sys.argv[1]](*sys.argv[2:])
    connection.close()
