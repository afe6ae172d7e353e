"""Settings of the site in the manual's pictures, whose filters must not list the tests' tasks."""

from tests.browser.site.settings import *  # noqa: F403
from tests.browser.site.settings import INSTALLED_APPS as _APPS

INSTALLED_APPS = [app for app in _APPS if app != "tests.app"]
