"""The admin's permission checks. docs/reference/admin.md describes each permission."""

from __future__ import annotations

from typing import Any, Final

from django.http import HttpRequest

SEE_PAYLOADS: Final = "vtrr_django.see_payloads"
STEER: Final = "vtrr_django.steer_queues"
REQUEUE: Final = "vtrr_django.requeue_jobs"
PURGE: Final = "vtrr_django.purge_queues"


def has_perm(request: HttpRequest, permission: str) -> bool:
    """Check a permission. The admin site has already decided whether the user must be staff."""
    user: Any = request.user
    return bool(user.has_perm(permission))


class ReadOnlyMixin:
    """Disable a model admin's forms, and require the view permission to view it."""

    opts: Any

    def has_view_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return has_perm(request, f"{self.opts.app_label}.view_{self.opts.model_name}")

    def has_add_permission(self, request: HttpRequest) -> bool:
        return False

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False
