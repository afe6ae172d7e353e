"""Settings of a site with Grappelli, whose inline scripts a strict policy would block."""

from tests.browser.site.settings import *  # noqa: F403
from tests.browser.site.settings import INSTALLED_APPS as _APPS
from tests.settings import MIDDLEWARE as _MIDDLEWARE

INSTALLED_APPS = ["grappelli", *_APPS]
MIDDLEWARE = _MIDDLEWARE
