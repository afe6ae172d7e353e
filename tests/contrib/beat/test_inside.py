"""Run the tests in ``inside`` with django-celery-beat in ``INSTALLED_APPS``."""

from pathlib import Path

import pytest

from tests import services
from tests.contrib.beat.nested import run_pytest

pytestmark = [pytest.mark.beat, pytest.mark.extended]


@pytest.mark.parametrize("selection", ["fast", pytest.param("slow", marks=pytest.mark.slow)])
def test_inside(request, selection):
    services.need_package("django_celery_beat")
    folder = Path(__file__).with_name("inside")
    run_pytest(request, folder, "tests.contrib.beat.settings", VTRR_TEST_MARIADB="off")
