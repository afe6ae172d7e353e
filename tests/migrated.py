"""Give a test's own project a migrated SQLite database. Copying one is faster than ``migrate``."""

import tempfile
from functools import cache
from pathlib import Path

from tests import launcher

MIGRATE = """
import sys, django
from django.conf import settings
from django.core.management import call_command

contrib = [f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "sessions")]
settings.configure(
    INSTALLED_APPS=[*contrib, "vtrr_django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}},
)
django.setup()
call_command("migrate")
"""


def migrated_database(path: Path) -> str:
    """Create a file with our tables and the admin's, and return its name for ``DATABASES``."""
    path.write_bytes(_content())
    return str(path)


@cache
def _content() -> bytes:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "db.sqlite3")
        ended = launcher.run("-c", MIGRATE, path, env={"DJANGO_SETTINGS_MODULE": None})
        assert ended.status == 0, ended.err
        return path.read_bytes()
