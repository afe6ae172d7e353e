"""A view that enqueues a job. Running this module sends one request for each user."""

import sys

import django
from django.http import HttpResponse
from django.test import Client
from django.urls import path
from opentelemetry import propagate, trace

from tests.context.project.telemetry import user


def tracing_middleware(get_response):
    def middleware(request):
        parent = propagate.extract(request.headers)
        with trace.get_tracer("web").start_as_current_span("GET", parent, trace.SpanKind.SERVER):
            return get_response(request)

    return middleware


def order(request, name):
    from tests.context.project.tasks import ship

    token = user.set(name)
    try:
        return HttpResponse(ship.enqueue(partition_key=name))
    finally:
        user.reset(token)


urlpatterns = [path("<name>", order)]


def main():
    from tests.context.project import tasks

    for number, name in enumerate(sys.argv[1:], 1):
        headers = {"x-request-id": f"of-{name}", "traceparent": f"00-{number:032x}-{1:016x}-01"}
        Client().get(f"/{name}", headers=headers)
    tasks.ship.enqueue(partition_key="no request")


if __name__ == "__main__":
    django.setup()
    main()
