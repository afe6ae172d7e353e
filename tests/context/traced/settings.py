import json
import os

from tests.context.traced import sdks  # noqa: F401
from tests.settings import *  # noqa: F403
from tests.settings import DATABASES

DATABASES = {"default": DATABASES["default"]}
INSTALLED_APPS = ["vtrr_django", "tests.context.traced"]
MIDDLEWARE = TEMPLATES = []
ROOT_URLCONF = None
VTRR = {"QUEUES": {"default": json.loads(os.environ["VTRR_TEST_QUEUE"])}}
