"""An adapter for each way to enqueue. ``send()`` enqueues one job, and no worker runs it."""

import json
import uuid
from contextvars import Context
from dataclasses import dataclass
from datetime import timedelta

import httpx
from asgiref.sync import async_to_sync
from celery.app.trace import build_tracer
from django.core.handlers.wsgi import WSGIHandler
from django.test import override_settings

from tests.api.signing import SECRET
from tests.backend.tasks import FAIR, framework
from tests.runners.project.jobs import request_id
from vtrr_django.client import RemoteQueue
from vtrr_django.contrib.beat.periodic import register_on
from vtrr_django.contrib.celery import make_fair
from vtrr_django.testing import fire_schedule

calls = []
"""The request id that each job has seen."""


def reindex(pk, reason=""):
    calls.append(request_id.get())


@dataclass
class Reindex:
    pk: int
    reason: str = ""


def handle(message: Reindex):
    reindex(message.pk)


with override_settings(TASKS={"default": FAIR | {"QUEUES": []}}):

    @framework.base.task
    def django_reindex(pk, reason=""):
        reindex(pk)


class EntryPoint:
    """One way to enqueue, which belongs to a column in docs/reference/support.md."""

    column = "using()"
    uses_triggers = False

    def __init__(self, queue, app):
        self.queue, self.app = queue, app

    def declare(self, **options):
        self.task = self.queue.task(reindex, bind=False, name=self.queue.name, **options)
        self.queue.handler(handle, **options)

    def declare_django_task(self):
        self.task = django_reindex.using(queue_name=self.queue.name)

    def method(self, owner, name):
        return getattr(owner, name)


class Async:
    def method(self, owner, name):
        return async_to_sync(getattr(owner, f"a{name}"))


class Enqueue(EntryPoint):
    column = "enqueue()"

    def send(self, *args, **options):
        self.method(self.task, "enqueue")(*args, **options)


class Using(EntryPoint):
    def send(self, *args, **options):
        self.method(self.task.using(**options), "enqueue")(*args)


class Bulk(EntryPoint):
    def send(self, *args, **options):
        tenant = (
            {"partition_key": options.pop("partition_key")} if "partition_key" in options else {}
        )
        self.method(self.task, "queue")(tasks=[{"args": args, **options}], **tenant)


class Publish(EntryPoint):
    def send(self, *args, **options):
        self.method(self.queue, "publish")(Reindex(*args), **options)


class PublishMany(EntryPoint):
    def send(self, *args, **options):
        self.method(self.queue, "publish_many")([Reindex(*args)], **options)


class DjangoTask(Using):
    column = "@task"

    def declare(self, **options):
        self.task = django_reindex.using(queue_name=self.queue.name, **options)

    def send(self, *args, delay=None, scheduled_at=None, **options):
        super().send(
            *args, run_after=timedelta(seconds=delay) if delay else scheduled_at, **options
        )


class Server(httpx.BaseTransport):
    """The API in this process. Like another process, it doesn't see the caller's context."""

    def handle_request(self, request):
        return Context().run(httpx.WSGITransport(app=WSGIHandler()).handle_request, request)


class Http(EntryPoint):
    column = "HTTP"

    def send(self, *args, **options):
        body = json.dumps({"task": self.task.name, "args": args, **options}, default=str)
        with httpx.Client(transport=Server(), auth=("vtrr", SECRET)) as client:
            url, headers = (
                f"http://testserver/{self.queue.name}/jobs",
                {"Content-Type": "application/json"},
            )
            client.post(url, content=body, headers=headers).raise_for_status()


class Remote(Using):
    column = "RemoteQueue"

    def declare(self, **options):
        super().declare()  # The server's task has no options.
        remote = RemoteQueue(
            self.queue.name,
            base_url="http://testserver",
            secret=SECRET,
            context=[request_id],
            http_options={"transport": Server()},
        )
        self.task = remote.task(reindex, bind=False, name=self.task.name, **options)


class Beat(EntryPoint):
    column = "Beat"

    def __init__(self, queue, app):
        super().__init__(queue, app)
        register_on(app)  # Django does this at startup, if Celery has been imported.

    def send(self, *args, **options):
        name = getattr(self.task, "module_path", self.task.name)
        entry = {"queue": self.queue.name, "task": name, "args": args, **options}
        self.app.tasks["vtrr_queue.enqueue"].apply(kwargs=entry, throw=True)


class Schedule(EntryPoint):
    column = "schedule()"

    def send(self, *args, **options):
        name = uuid.uuid4().hex
        self.queue.schedule(name, self.task.using(**options), args=args, every=3600)
        fire_schedule(name, self.queue)


class Callback(EntryPoint):
    column = "Callback"

    def send(self, *args, **options):
        tenant = (
            {"partition_key": options.pop("partition_key")} if "partition_key" in options else {}
        )
        with self.queue.batch(then=self.task.using(**options), **tenant):
            pass  # An empty batch calls back at once.


class CeleryCall(EntryPoint):
    column, uses_triggers = "Celery call", True

    def send(self, *args, partition_key=None, **options):
        """Send a message, and pass it to Celery's tracer as a worker does."""
        name, headers = self.task.name, {"vtrr_tenant": partition_key}
        self.app.send_task(name, args, queue=f"{name}.calls", headers=headers, **options)
        with self.app.connection_for_read() as connection:
            message = connection.default_channel.basic_get(f"{name}.calls", no_ack=True)
        trace = build_tracer(name, self.app.tasks[name], app=self.app)
        request = {**message.headers, "delivery_info": message.delivery_info}
        Context().run(trace, request["id"], *message.decode()[:2], request)


class MakeFair(EntryPoint):
    column = "make_fair()"

    def declare(self):
        make_fair(self.app, queues={"celery": self.queue.name})
        self.task = self.app.task(reindex, shared=False)

    def send(self, *args, partition_key=None, delay=None, scheduled_at=None, **options):
        headers = {"vtrr_tenant": partition_key}
        self.task.apply_async(args, headers=headers, countdown=delay, eta=scheduled_at, **options)


_WITH_ASYNC = [Enqueue, Using, Bulk, Publish, PublishMany, DjangoTask, Remote]
ALL = [
    *_WITH_ASYNC,
    *(type(f"Async{one.__name__}", (Async, one), {}) for one in _WITH_ASYNC),
    *(Http, Beat, Schedule, Callback, CeleryCall, MakeFair),
]
