"""The HTTP API: ``vtrr_serve`` serves it, and a project may ``include("vtrr_django.api.urls")``."""

from django.core.exceptions import ImproperlyConfigured


def require_pydantic() -> None:
    """Raise ImproperlyConfigured if pydantic is missing or too old."""
    try:
        from pydantic import VERSION  # noqa: PLC0415 - optional
    except ImportError:
        version: tuple[int, ...] = ()
    else:
        version = tuple(map(int, VERSION.split(".")[:2]))
    if version < (2, 12):
        raise ImproperlyConfigured(
            "The HTTP API requires pydantic 2.12 or later. Install it with "
            '"pip install --upgrade pydantic" (the vtrr-django[server] extra).'
        )
