"""The OpenAPI document, made of the operations, so that it tells of what there is."""

from __future__ import annotations

from copy import deepcopy
from typing import Any, Final

from django.conf import settings

from vtrr_django import __version__
from vtrr_django.api.body import LARGEST, ORDINARY
from vtrr_django.api.endpoint import Call, endpoint
from vtrr_django.api.operations import OPERATIONS, PATH_SCHEMAS, Operation
from vtrr_django.api.request_schemas import TAKEN
from vtrr_django.api.response_schemas import GIVEN, RETRY_AFTER
from vtrr_django.api.responses import JSON
from vtrr_django.api.schema import QUEUE_NAME, Schema, nullable, ref
from vtrr_django.conf import get_settings
from vtrr_django.domain import signature

TEXT: Final = "text/plain"

_HEADERS: Final[dict[int, dict[str, Any]]] = {
    401: {"WWW-Authenticate": {"required": True, "schema": {"const": "VTRR"}}},
    503: {"Retry-After": {"schema": {"type": "integer"}}},
}

_HANDING_OUT: Final = ("Claimed", "Finished")

_SECURITY: Final[list[dict[str, list[str]]]] = [
    {"secret": []},
    {"signature": [], "timestamp": [], "nonce": []},
    {"session": []},
]


@endpoint(read=True, auth=False)
def openapi(call: Call) -> Any:
    """Return the document. It tells of the API, and nothing of the project."""
    return document(call.request.path.rpartition("/")[0])


def document(root: str = "") -> dict[str, Any]:
    """Return the OpenAPI document of an API whose paths begin with ``root``."""
    paths: dict[str, dict[str, Any]] = {}
    for operation in OPERATIONS:
        paths.setdefault(operation.path, {})[operation.method.lower()] = _operation(operation)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "vtrr-django",
            "version": __version__,
            "description": (
                "Fair background jobs for Django. The API calls a tenant a partition. Bodies are "
                "JSON in UTF-8, durations are in seconds, and timestamps use RFC 3339. In a "
                "request, null is the same as omitting the field, and unknown fields are rejected. "
                "GET / serves the dashboard and GET /openapi.json serves this document, both "
                "without authentication."
            ),
            "license": {"name": "Apache 2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": root or "/"}],
        "paths": paths,
        "components": {"schemas": _schemas(), "securitySchemes": _security_schemes()},
    }


def _schemas() -> dict[str, Schema]:
    schemas = deepcopy(TAKEN | GIVEN)
    if get_settings().standalone:
        schemas["Queues"] = {"oneOf": [{"type": "array", "items": QUEUE_NAME}, schemas["Queues"]]}
        unix_time = {"type": "number", "description": "Unix time in seconds."}
        schemas["Stats"]["properties"]["oldest_ready_at"] = nullable(unix_time)
        schemas["Failure"]["properties"]["failed_at"] = unix_time
        schemas["Run"]["properties"]["completed_at"] = unix_time
    return schemas


def _operation(one: Operation) -> dict[str, Any]:
    described: dict[str, Any] = {
        "operationId": one.name,
        "summary": one.summary,
        "description": f"{one.description} {_access(one)}".lstrip(),
        "security": _security(one),
        "responses": _responses(one),
    }
    if parameters := _parameters(one):
        described["parameters"] = parameters
    if one.takes is not None:
        described["requestBody"] = {"required": True, "content": {JSON: {"schema": one.takes}}}
    return described


def _access(one: Operation) -> str:
    if not one.endpoint.auth:
        return "Authentication is optional."
    if one.endpoint.permission is None:
        return "This route is for workers, so staff sessions are not accepted."
    return f"Staff users need the {one.endpoint.permission} permission."


def _security(one: Operation) -> list[dict[str, list[str]]]:
    if one.endpoint.auth:
        return _SECURITY
    # Everybody is answered; who is known is told more.
    return [{}, *_SECURITY]


def _parameters(one: Operation) -> list[dict[str, Any]]:
    in_path: list[dict[str, Any]] = [
        {"name": name, "in": "path", "required": True, "schema": schema}
        for name, schema in PATH_SCHEMAS.items()
        if f"{{{name}}}" in one.path
    ]
    in_query: list[dict[str, Any]] = [
        {"name": name, "in": "query", "required": name in one.required, "schema": schema}
        for name, schema in one.query.items()
    ]
    return [each | {"description": each["schema"]["description"]} for each in in_path + in_query]


def _responses(one: Operation) -> dict[str, Any]:
    refusals = {
        400: "The request is invalid. The error names the problem and the field.",
        # Too much for the server itself, wherever these URLs are mounted.
        408: "The request was not received in time.",
        414: "The URL is too long.",
        431: "The headers are too long.",
    }
    if one.endpoint.auth:
        refusals[401] = "The credentials are missing or invalid."
        refusals[403] = "The staff user lacks the permission or a valid CSRF token."
        refusals[503] = "The database or Redis is unavailable. Try again."
    if one.has_queue:
        refusals[404] = "No queue with this name is configured."
    if one.takes is not None:
        refusals |= {
            411: "The Content-Length header is missing or invalid.",
            413: (
                "The body is too large. The limit is three times the queue's MAX_PAYLOAD_BYTES "
                f"plus 1 MiB, but at least {ORDINARY:,} and at most {LARGEST:,} bytes."
            ),
            415: "The Content-Type is not application/json, or the body is compressed.",
        }
    refusals |= one.refusals
    responses = {str(status): _refusal(one, status, text) for status, text in refusals.items()}
    responses[str(one.status)] = _answer("Success.", one)
    return dict(sorted(responses.items()))


def _refusal(one: Operation, status: int, description: str) -> dict[str, Any]:
    if status == 503 and one.name == "health":
        return _answer(description, one)
    told: dict[str, Any] = {
        "description": description,
        "content": {JSON: {"schema": ref("Error")}},
    }
    if status in _HEADERS:
        told["headers"] = _HEADERS[status]
    return told


def _answer(description: str, one: Operation) -> dict[str, Any]:
    content: dict[str, Schema] = {TEXT: {"schema": {"type": "string"}}}
    if one.gives:
        content = {JSON: {"schema": ref(one.gives)}}
    described: dict[str, Any] = {"description": description, "content": content}
    if one.gives in _HANDING_OUT:
        header = {"description": RETRY_AFTER, "schema": {"type": "integer"}}
        described["headers"] = {"Retry-After": header}
    return described


def _security_schemes() -> dict[str, Any]:
    return {
        "secret": {
            "type": "http",
            "scheme": "basic",
            "description": "The password is the server's secret. The username is ignored.",
        },
        "signature": _header(
            signature.SIGNATURE,
            "HMAC-SHA256 in lowercase hexadecimal, with VTRR['SECRET'] as the key. The message is "
            "five lines, each ending in a line feed, followed by the raw body. The lines are the "
            "method, the path (percent-encoded except for A-Z a-z 0-9 _ . - ~ /), the query "
            "string as sent without the ?, the timestamp and the nonce.",
        ),
        "timestamp": _header(
            signature.TIMESTAMP,
            f"Unix time in seconds. It must be within {signature.WINDOW} seconds of the server's "
            "clock.",
        ),
        "nonce": _header(
            signature.NONCE, "16 to 64 characters from A-Z a-z 0-9 _ -. Each nonce works only once."
        ),
        "session": {
            "type": "apiKey",
            "in": "cookie",
            "name": settings.SESSION_COOKIE_NAME,
            "description": "A staff user's session. Write requests also need a CSRF token.",
        },
    }


def _header(name: str, description: str) -> dict[str, Any]:
    return {"type": "apiKey", "in": "header", "name": name, "description": description}
