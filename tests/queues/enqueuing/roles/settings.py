"""Settings for a worker that assumes a role."""

import os

from tests.management.settings import *  # noqa: F403
from tests.management.settings import DATABASES

DATABASES["postgres"]["OPTIONS"]["assume_role"] = os.environ["VTRR_TEST_ROLE"]
