"""Endpoints that tell what they got, and one for each way to go wrong."""

from typing import Annotated, Any

from django.core.exceptions import SuspiciousOperation
from django.db import InterfaceError, OperationalError
from django.urls import path, re_path
from pydantic import Field

from vtrr_django import exceptions
from vtrr_django.api.endpoint import ApiCall, Endpoint, as_view
from vtrr_django.api.fields import IN_QUERY, WHOLE, Request
from vtrr_django.api.server_urls import not_found

ERRORS: dict[str, Exception] = {
    "store": exceptions.StoreUnavailable("redis at SECRETHOST is down"),
    "settings": exceptions.ConfigurationError("SECRETSETTING is wrong"),
    "operational": OperationalError("SECRETHOST"),
    "interface": InterfaceError("SECRETHOST"),
    "suspicious": SuspiciousOperation("SECRET"),
    "bug": ZeroDivisionError("a bug"),
}


def echo(call: ApiCall) -> dict[str, Any]:
    return {"body": call.data, "user": call.caller.name}


def who(call: ApiCall, **path: str) -> dict[str, Any]:
    return {"user": call.caller.name, "query": call.data, **path}


def remove(call: ApiCall, **path: str) -> dict[str, Any]:
    return {**call.data, **path}


def named(call: ApiCall) -> dict[str, Any]:
    return {"queue": call.queue.name}


def fail(call: ApiCall, name: str) -> dict[str, Any]:
    raise ERRORS[name]


class Texts(Request, total=False):
    n: str
    text: str


class Numbers(Request, total=False):
    n: Annotated[int, Field(default=1, ge=1, le=10), WHOLE, IN_QUERY]
    seconds: Annotated[float, IN_QUERY]


OPTIONS = {
    echo: {"permission": "vtrr_django.steer_queues", "body": Any},
    who: {"permission": "vtrr_django.view_queuestate", "query": Texts},
    remove: {
        "permission": "vtrr_django.steer_queues",
        "query": Numbers,
    },
    named: {"permission": "vtrr_django.requeue_jobs", "body": Any},
    fail: {"public": True},
}


def view(**handlers):
    endpoints = [
        Endpoint(method=method, path="", handler=handler, **OPTIONS[handler])
        for method, handler in handlers.items()
    ]
    return as_view(*endpoints)


urlpatterns = [
    path("echo", view(POST=echo, PATCH=echo)),
    path("who", view(GET=who, POST=echo)),
    path("fail/<str:name>", view(GET=fail)),
    path("<str:queue>/named", view(POST=named, PATCH=named)),
    path("jobs/<path:id>", view(GET=who, DELETE=remove)),
    re_path("", not_found),
]
