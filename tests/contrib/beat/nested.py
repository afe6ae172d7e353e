"""Run tests that need other Django settings in a separate pytest process."""

import os
import xml.etree.ElementTree as ET

import pytest

from tests import launcher

# The launcher has imported vtrr_django, so pytest can't rewrite the assertions in its plugin.
PYTEST = ("-m", "pytest", "-W", "ignore::pytest.PytestAssertRewriteWarning")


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
    env = {name: None for name in os.environ if name.startswith(private)} | variables
    arguments += [f"--junitxml={report}", folder]
    # In a fork, Hypothesis takes the frozen objects of trio, which httpx 0.27 imports, for garbage.
    with launcher.start(*PYTEST, *arguments, env=env, fresh=True) as process:
        ended = _end_of_all_tests(process)
    if ended.status:
        pytest.fail(ended.out + ended.err, pytrace=False)
    cases = ET.parse(report)  # noqa: S314 - written by pytest
    if reasons := sorted({skip.get("message") for skip in cases.iter("skipped")}):
        pytest.skip(f"{ended.out.splitlines()[-1]}: {'; '.join(reasons)}")


def _end_of_all_tests(process):
    """Wait for pytest. Each test that ends prints something, and so gets its own deadline."""
    printed = None
    while process.running and process.out != printed:
        printed = process.out
        process.join()
    return process.end(seconds=0)
