"""Generate the OpenAPI document. It is public, so it must not reveal queues or secrets."""

from __future__ import annotations

import inspect
from functools import cache
from typing import Any, Final

from django.conf import settings
from pydantic import TypeAdapter
from pydantic.json_schema import GenerateJsonSchema

from vtrr_django import __version__
from vtrr_django.api.endpoint import Endpoint
from vtrr_django.api.fields import JOB_ID, QUEUE_NAME, Schema
from vtrr_django.api.parsing import DEFAULT_BODY_BYTES, MAX_BODY_BYTES
from vtrr_django.api.response_schemas import RETRY_AFTER, Claimed, Error, Finished
from vtrr_django.api.responses import JSON
from vtrr_django.api.routes import ENDPOINTS
from vtrr_django.conf import get_settings
from vtrr_django.domain.http import signature

_HEADERS: Final[dict[int, dict[str, Any]]] = {
    401: {"WWW-Authenticate": {"required": True, "schema": {"const": "VTRR"}}},
    503: {"Retry-After": {"schema": {"type": "integer"}}},
}


_SECURITY: Final[list[dict[str, list[str]]]] = [
    {"secret": []},
    {"signature": [], "timestamp": [], "nonce": []},
    {"session": []},
]


class _WithoutTitles(GenerateJsonSchema):
    def field_title_should_be_set(self, schema: object) -> bool:
        return False


def document(root: str = "") -> dict[str, Any]:
    """Return the OpenAPI document of an API whose paths begin with ``root``."""
    paths, schemas = _paths_and_schemas(standalone=get_settings().standalone)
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
        "components": {"schemas": schemas, "securitySchemes": _security_schemes()},
    }


@cache  # Anyone can request the document, and generating it takes a tenth of a second.
def _paths_and_schemas(*, standalone: bool) -> tuple[dict[str, Any], dict[str, Schema]]:
    kinds = {Error, *(kind for one in ENDPOINTS for kind in (one.body, one.response) if kind)}
    generated, definitions = TypeAdapter.json_schemas(
        [(kind, "validation", TypeAdapter(kind)) for kind in kinds],
        ref_template="#/components/schemas/{model}",
        schema_generator=_WithoutTitles,
    )
    content = {kind: {JSON: {"schema": schema}} for (kind, _), schema in generated.items()}
    paths: dict[str, dict[str, Any]] = {}
    for endpoint in ENDPOINTS:
        paths.setdefault(endpoint.path, {})[endpoint.method.lower()] = _operation(endpoint, content)
    schemas = definitions["$defs"]
    if standalone:
        schemas["Queues"] = {"oneOf": [{"type": "array", "items": QUEUE_NAME}, schemas["Queues"]]}
        unix_time = {"type": "number", "description": "Unix time in seconds."}
        schemas["Stats"]["properties"]["oldest_ready_at"] = unix_time | {"type": ["number", "null"]}
        schemas["Failure"]["properties"]["failed_at"] = unix_time
        schemas["Run"]["properties"]["completed_at"] = unix_time
    return paths, schemas


def _operation(endpoint: Endpoint, content: dict[Any, Schema]) -> dict[str, Any]:
    summary, _, details = (inspect.getdoc(endpoint.handler) or "").partition("\n\n")
    if endpoint.public:
        access = "Authentication is optional."
    elif endpoint.permission is None:
        access = "This route is for workers, so staff sessions are not accepted."
    else:
        access = f"Staff users need the {endpoint.permission} permission."
    operation: dict[str, Any] = {
        "operationId": endpoint.name,
        "summary": summary,
        "description": " ".join([*details.split(), access]),
        "security": [{}, *_SECURITY] if endpoint.public else _SECURITY,
        "responses": _responses(endpoint, content),
    }
    if parameters := _parameters(endpoint):
        operation["parameters"] = parameters
    if endpoint.body is not None:
        operation["requestBody"] = {"required": True, "content": content[endpoint.body]}
    return operation


def _parameters(endpoint: Endpoint) -> list[dict[str, Any]]:
    in_path: list[dict[str, Any]] = [
        {"name": name, "in": "path", "required": True, "schema": schema}
        for name, schema in (("queue", QUEUE_NAME), ("id", JOB_ID))
        if f"{{{name}}}" in endpoint.path
    ]
    query = TypeAdapter(endpoint.query).json_schema(schema_generator=_WithoutTitles)
    in_query: list[dict[str, Any]] = [
        {"name": name, "in": "query", "required": name in query.get("required", ()), "schema": one}
        for name, one in query["properties"].items()
    ]
    in_headers: list[dict[str, Any]] = [
        {"name": name, "in": "header", "required": False, "schema": schema}
        for name, schema in endpoint.headers.items()
    ]
    parameters = [*in_path, *in_query, *in_headers]
    return [item | {"description": item["schema"]["description"]} for item in parameters]


def _responses(endpoint: Endpoint, content: dict[Any, Schema]) -> dict[str, Any]:
    errors = {
        400: "The request is invalid. The error names the problem and the field.",
        # The web server sends these three, wherever the URLs are mounted.
        408: "The request was not received in time.",
        414: "The URL is too long.",
        431: "The headers are too long.",
    }
    if not endpoint.public:
        errors[401] = "The credentials are missing or invalid."
        errors[403] = "The staff user lacks the permission or a valid CSRF token."
        errors[503] = "The database or Redis is unavailable. Try again."
    if "{queue}" in endpoint.path:
        errors[404] = "No queue with this name is configured."
    if endpoint.body is not None:
        errors |= {
            411: "The Content-Length header is missing or invalid.",
            413: (
                "The body is too large. The limit is three times the queue's MAX_PAYLOAD_BYTES "
                f"plus 1 MiB, but at least {DEFAULT_BODY_BYTES:,} and at most "
                f"{MAX_BODY_BYTES:,} bytes."
            ),
            415: "The Content-Type is not application/json, or the body is compressed.",
        }
    responses: dict[int, dict[str, Any]] = {}
    for status, description in {**errors, **endpoint.errors}.items():
        responses[status] = {"description": description, "content": content[Error]}
        if status == 503 and endpoint.name == "health":
            responses[status]["content"] = content[endpoint.response]
        elif status in _HEADERS:
            responses[status]["headers"] = _HEADERS[status]
    plain_text = {"text/plain": {"schema": {"type": "string"}}}
    success = content.get(endpoint.response, plain_text)
    responses[endpoint.status] = {"description": "Success.", "content": success}
    if endpoint.response in {Claimed, Finished}:
        header = {"description": RETRY_AFTER, "schema": {"type": "integer"}}
        responses[endpoint.status]["headers"] = {"Retry-After": header}
    return {str(status): responses[status] for status in sorted(responses)}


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
