"""What both sides of ``benchmarks.upload`` share: the model, the Celery app and the client."""

from __future__ import annotations

import io
import time
from typing import Any

from celery import Celery
from django.conf import settings
from django.core.handlers.wsgi import WSGIHandler
from django.db import connection, models

from benchmarks.sites.stores import redis_client

TENANTS = 10

_CSRF_TOKEN = "x" * 32
_WARM_UP = 2
_BACKLOG = 1000
"""The messages that wait for busy workers. This is more than ``MAX_CONCURRENCY``."""

app = Celery("benchmark", broker=settings.REDIS_URL)


class Upload(models.Model):
    tenant = models.CharField(max_length=100)
    files = models.IntegerField()

    class Meta:
        app_label = "uploads"

    def __str__(self) -> str:
        return f"{self.tenant}: {self.files}"


def create_table() -> None:
    with connection.schema_editor() as editor:
        editor.create_model(Upload)


def post(requests: int, files: int, *, is_idle: bool, conn_max_age: int) -> float:
    """Call the view as a WSGI server would, and return the seconds that the requests took.

    No worker runs. The broker's queue is emptied before each request if the workers are idle, and
    otherwise has a backlog.
    """
    connection.close()
    connection.settings_dict["CONN_MAX_AGE"] = conn_max_age
    handler, broker, times = WSGIHandler(), redis_client(), []
    broker.delete("celery")
    if not is_idle:
        broker.lpush("celery", *["{}"] * _BACKLOG)
    for number in range(_WARM_UP + requests):
        environ = _environ(f"tenant=tenant-{number % TENANTS}&files={files}".encode())
        started = time.perf_counter()
        response = handler(environ, _start_response)
        response.close()
        times.append(time.perf_counter() - started)
        if response.status_code != 201:
            raise RuntimeError(f"The view returned {response.status_code}.")
        # This also gives both cases the same pause between their requests.
        if not (broker.delete if is_idle else broker.exists)("celery"):
            raise RuntimeError("The view sent no message to the broker.")
    return sum(times[_WARM_UP:])


def _start_response(*args: object) -> Any:
    """Ignore the response's status and headers."""


def _environ(body: bytes) -> dict[str, Any]:
    return {
        "REQUEST_METHOD": "POST",
        "PATH_INFO": "/upload/",
        "SERVER_NAME": "testserver",
        "SERVER_PORT": "80",
        "CONTENT_TYPE": "application/x-www-form-urlencoded",
        "CONTENT_LENGTH": str(len(body)),
        "HTTP_COOKIE": f"csrftoken={_CSRF_TOKEN}",
        "HTTP_X_CSRFTOKEN": _CSRF_TOKEN,
        "wsgi.input": io.BytesIO(body),
        "wsgi.url_scheme": "http",
    }
