"""The view behind every route: it authenticates, validates, calls a handler and maps errors.

Errors are reported in this order, so an unauthenticated client learns nothing about the project:

1. 411, 413 or 400 if the body can't be read. The signature can't be checked without the body.
2. 401 on any route that isn't public, or 503 if a valid signature's nonce can't be checked.
3. 405 for an unsupported method. Unknown paths are a 404 for everyone, as the routes are public.
4. 403 if a staff user lacks the permission or a CSRF token.
5. 400 if the URL isn't UTF-8, 404 for an unknown queue, and 400 for an invalid query.
6. 413 if the body is too large for the queue, then 415 or 400 if it is invalid.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from django.contrib.auth.decorators import login_not_required
from django.core.exceptions import SuspiciousOperation
from django.db import InterfaceError, OperationalError
from django.http import HttpRequest
from django.http.response import HttpResponseBase
from django.views.decorators.cache import never_cache
from django.views.decorators.csrf import csrf_exempt

from vtrr_django.api import parsing
from vtrr_django.api.auth import Caller, authenticate, authorize
from vtrr_django.api.fields import Request, Schema, validate
from vtrr_django.api.maintenance import maintain
from vtrr_django.api.responses import ApiError, ApiResponse, json_response
from vtrr_django.conf import get_config
from vtrr_django.db.store import lock_timeout
from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.http.protocol import QUOTA_FIELDS, QUOTA_STATUS
from vtrr_django.domain.values import check_job_id, check_queue_name
from vtrr_django.exceptions import (
    ConfigurationError,
    DuplicateJobError,
    QuotaExceeded,
    StoreUnavailable,
    UnknownQueueError,
    ValidationError,
    VTRRError,
)
from vtrr_django.execution.connections.web import outside_transactions
from vtrr_django.queues.queue import Queue, get_queue

LOCK_TIMEOUT: Final = 3.0
"""Seconds that a request waits for a locked database before it gets a 503."""

_UNAVAILABLE: Final = (StoreUnavailable, ConfigurationError, OperationalError, InterfaceError)

_LOGGED: Final = "vtrr_django.outage_logged"

logger = logging.getLogger("vtrr_django.api")


def _is_not_a_logged_outage(record: logging.LogRecord) -> bool:
    """Django logs each 503 as an error, and would email ADMINS about every request in an outage."""
    meta = getattr(getattr(record, "request", None), "META", ())
    return getattr(record, "status_code", None) != 503 or _LOGGED not in meta


logging.getLogger("django.request").addFilter(_is_not_a_logged_outage)


@dataclass
class ApiCall:
    """A handler's argument. ``data`` holds the cleaned query or body, and the path's job id."""

    request: HttpRequest
    caller: Caller | None
    data: dict[str, Any]
    queue: Queue = field(init=False, repr=False)  # Only set if the path has a queue.

    @property
    def may_see_payloads(self) -> bool:
        """Whether the caller may see job arguments, and error messages that could quote them."""
        return self.caller is not None and self.caller.has_perm("vtrr_django.see_payloads")


@dataclass(frozen=True, kw_only=True, slots=True)
class Endpoint:
    """One method of one path.

    Attributes:
        handler: Returns a response, or the data for a JSON response with ``status``. Its
            docstring is the description in the OpenAPI document.
        public: Whether to skip authentication.
        permission: The permission that staff need. If None, staff sessions aren't accepted.
        headers: The schemas of optional request headers, which the handler validates.
        response: The response's type, or None if it is plain text.
        errors: Descriptions of the statuses that are specific to this endpoint.
    """

    method: str
    path: str
    handler: Callable[..., Any]
    public: bool = False
    permission: str | None = None
    query: Any = Request
    headers: Mapping[str, Schema] = field(default_factory=dict)
    body: Any = None
    response: Any = None
    status: int = 200
    errors: Mapping[int, str] = field(default_factory=dict)

    @property
    def name(self) -> str:
        """The URL's name and the OpenAPI operation id."""
        return self.handler.__name__

    def dispatch(self, request: HttpRequest, **kwargs: str) -> HttpResponseBase:
        """Authenticate and validate a request, and call the handler."""
        raw = parsing.read_body(request, required=self.body is not None)
        call = ApiCall(request, caller=None, data={})
        if not self.public:
            call.caller = authenticate(request, raw)
            authorize(call.caller, request, self.permission)
        parsing.check_url_encoding(request)
        queue = None
        if "queue" in kwargs:
            queue = call.queue = _get_queue_or_404(kwargs.pop("queue"))
        call.data = validate(self.query, parsing.parse_query(request))
        if self.body is not None:
            body = parsing.parse_body(request, raw, queue.config.max_payload_bytes if queue else 0)
            call.data = validate(self.body, body)
        elif raw:
            raise ApiError(400, f"A {request.method} request must not have a body.")
        if "job_id" in kwargs:
            call.data["id"] = check_job_id(kwargs.pop("job_id"), "id")
        result = self.handler(call, **kwargs)
        is_response = isinstance(result, HttpResponseBase)
        response: HttpResponseBase = result if is_response else json_response(result, self.status)
        if queue is not None and isinstance(response, ApiResponse):
            response.after_sending = partial(maintain, queue)
        return response


def route(method: str, path: str, **options: Any) -> Callable[[Callable[..., Any]], Endpoint]:
    """Turn a handler into an :class:`Endpoint` with these attributes."""
    return lambda handler: Endpoint(method=method, path=path, handler=handler, **options)


def as_view(*endpoints: Endpoint) -> Callable[..., HttpResponseBase]:
    """Return the view for the endpoints of one path."""
    by_method = {endpoint.method: endpoint for endpoint in endpoints}
    if "GET" in by_method:
        by_method["HEAD"] = by_method["GET"]

    def view(request: HttpRequest, **kwargs: str) -> HttpResponseBase:
        try:
            with lock_timeout(LOCK_TIMEOUT), repeatable():  # The client retries.
                if request.method in by_method:
                    return by_method[request.method].dispatch(request, **kwargs)
                raw = parsing.read_body(request, required=False)
                if not all(endpoint.public for endpoint in endpoints):
                    authenticate(request, raw)
            allowed = ", ".join(sorted(by_method))
            message = f"Method {request.method} is not allowed. Allowed methods: {allowed}."
            return ApiError(405, message, headers={"Allow": allowed}).response()
        except ApiError as error:
            return error.response()
        except QuotaExceeded as error:
            details = {name: getattr(error, name) for name in QUOTA_FIELDS}
            return ApiError(QUOTA_STATUS, str(error), **details).response()
        except (ValidationError, DuplicateJobError, SuspiciousOperation, *_UNAVAILABLE) as error:
            return _to_api_error(request, error).response()

    # The view does its own authentication, and checks CSRF tokens for sessions only. It opts out
    # of ATOMIC_REQUESTS so that an error doesn't roll back the progress it reports.
    return outside_transactions(csrf_exempt(login_not_required(never_cache(view))))


def _get_queue_or_404(name: str) -> Queue:
    try:
        check_queue_name(name, "queue")
    except ValidationError as error:
        raise ApiError(404, str(error)) from None
    get_config(name)
    return get_queue(name)


def _to_api_error(request: HttpRequest, error: Exception) -> ApiError:
    extra: dict[str, Any] = {}
    if isinstance(error, VTRRError) and error.done:
        extra["done"] = error.done
    if isinstance(error, ValidationError):
        if error.path:
            return ApiError(400, str(error), **extra, path=error.path)
        return ApiError(400, error.problem, **extra)
    if isinstance(error, UnknownQueueError):
        return ApiError(404, str(error), **extra)
    if isinstance(error, _UNAVAILABLE):
        # The error may contain host names or settings, so it is logged and not sent.
        logger.warning("Could not serve a request: %s", error)
        request.META[_LOGGED] = True
        message = "The queue's storage is unavailable. Try again, or check the server log."
        return ApiError(503, message, **extra)
    return ApiError(409 if isinstance(error, DuplicateJobError) else 400, str(error), **extra)
