"""Sites with real workers, as for the tests of Celery."""

from tests.contrib.celery.conftest import _django_db_helper, open_site

__all__ = ["_django_db_helper", "open_site"]
