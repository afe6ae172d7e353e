"""Run tests that need other Django settings in a separate pytest process."""

import os
import subprocess
import sys
import xml.etree.ElementTree as ET

import pytest


def run_pytest(request, folder, settings, **variables):
    """Run the folder's slow tests if the calling test is slow, and its other tests if it is not.

    If any of them is skipped, the calling test is reported as skipped with their reasons.
    """
    report = request.getfixturevalue("tmp_path") / "report.xml"
    marker = "slow" if request.node.get_closest_marker("slow") else "not slow"
    arguments = ["-q", "-p", "no:cacheprovider", "--ds", settings, "-m", marker]
    if seed := request.config.getoption("randomly_seed", None):
        arguments.append(f"--randomly-seed={seed}")
    private = ("DJANGO_", "PYTEST_", "VTRR_TEST_DATABASES", "VTRR_ENGINE")
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(private)}
    result = subprocess.run(
        [sys.executable, "-m", "pytest", *arguments, f"--junitxml={report}", str(folder)],
        cwd=request.config.rootpath,
        env=inherited | variables,
        capture_output=True,
        text=True,
        check=False,
    )
    if result.returncode:
        pytest.fail(result.stdout + result.stderr, pytrace=False)
    cases = ET.parse(report)  # noqa: S314 - written by pytest
    if reasons := sorted({skip.get("message") for skip in cases.iter("skipped")}):
        pytest.skip(f"{result.stdout.splitlines()[-1]}: {'; '.join(reasons)}")
