"""Run the tests in ``site`` with the example project's settings. None of them is slow."""

from pathlib import Path

import pytest

from tests.contrib.beat.nested import run_pytest

pytestmark = pytest.mark.extended


def test_site(request, tmp_path):
    folder = Path(__file__).with_name("site")
    run_pytest(request, folder, "example_project.settings", VTRR_EXAMPLE_DATA=str(tmp_path))
