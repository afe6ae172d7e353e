"""The health check view."""

from __future__ import annotations

import logging
from typing import Any, Final

from django.contrib.auth.decorators import login_not_required
from django.http import HttpRequest, JsonResponse
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from vtrr_django.execution.connections.web import outside_transactions
from vtrr_django.health.check import check_recent_health

VIEW_QUEUES: Final = "vtrr_django.view_queuestate"
"""The permission to read the findings of a report, which name queues and workers."""


logger = logging.getLogger("vtrr_django.health")


@outside_transactions
@login_not_required
@never_cache
@require_safe
def health(request: HttpRequest) -> JsonResponse:
    """Return the health of all queues as JSON, with HTTP 503 if it is critical.

    The overall status is public. Only staff with the view_queuestate permission see the findings.
    """
    return health_response(detailed=is_permitted_user(request))


def health_response(*, detailed: bool) -> JsonResponse:
    """Run the health check and return its response, with or without the findings."""
    report = check_recent_health()
    data = report.as_dict() if detailed else {"status": report.status}
    return JsonResponse(data, status=503 if report.status == "critical" else 200)


def is_permitted_user(request: HttpRequest) -> bool:
    """Return whether the request's user is staff with ``VIEW_QUEUES``."""
    user: Any = getattr(request, "user", None)
    try:
        return bool(user and user.is_active and user.is_staff and user.has_perm(VIEW_QUEUES))
    except Exception as error:  # noqa: BLE001 - the sessions may be in the database that is down
        # The message may contain sensitive data.
        logger.warning("Could not authenticate the request (%s).", type(error).__name__)
        return False
