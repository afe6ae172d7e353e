"""Only the HTTP API needs pydantic."""

import pytest

from tests import launcher

pytestmark = pytest.mark.extended

CHECK = """
import sys
sys.modules["pydantic"] = None
import django
from django.conf import settings
from django.core.management import call_command
from django.urls import include, path

settings.configure(
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "vtrr_django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
django.setup()
import vtrr_django.client.remote, vtrr_django.liteworks
import vtrr_django.management.commands.vtrr_serve
call_command("check", fail_level="CRITICAL")
settings.ROOT_URLCONF = "vtrr_django.api.urls"
call_command("check", fail_level="CRITICAL")
"""


def test_check_names_the_extra_only_if_the_urls_are_included():
    ended = launcher.run("-c", CHECK, env={"DJANGO_SETTINGS_MODULE": None}, fresh=True)
    assert "System check identified no issues" in ended.out
    assert ended.status == 1
    assert ended.err.count("Traceback") == 1
    assert "vtrr-django[server]" in ended.err.splitlines()[-1]
