"""The settings that a test has put in the environment."""

import json
import os

from tests import services

globals().update(json.loads(os.environ["VTRR_TEST_SITE"]))
services.install_mysql_driver()
SECRET_KEY = "not a secret"
INSTALLED_APPS = ["vtrr_django", "tests.two_sites"]
USE_TZ = True
