"""A tasks.py that cannot be imported only stops the worker if it may have our tasks."""

import os
from pathlib import Path

import pytest

from tests import services
from tests.management.manage import call_worker, run_burst
from tests.management.project import counts, enqueue, install
from tests.management.shop import Project

pytestmark = pytest.mark.django_db(transaction=True)

TASK = "@get_queue().task\ndef work(self): pass"


def add_package(folder, files, listed, metadata="dist-info/RECORD"):
    """Write a package as pip would, and install it before the project's app."""
    files = {"other/__init__.py": "", "other/tasks.py": "import missing_library", **files}
    info = f"other-1.{metadata.partition('/')[0]}"
    files[f"other-1.{metadata}"] = "\n".join(listed or files)
    files |= {f"{info}/METADATA": "Name: other\nVersion: 1", f"{info}/top_level.txt": "other"}
    for name, text in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
    return install(folder, tasks=TASK) | {"VTRR_TEST_EXTRA_APP": "other own_app"}


def test_an_unrelated_package_is_skipped_with_a_warning(tmp_path):
    enqueue("work")
    with call_worker("--burst", env=add_package(tmp_path, {}, None)) as worker:
        ended = worker.end()
    assert (ended.status, counts("completed")) == (0, [1]), ended.err
    assert ended.err.count("Could not import other.tasks") == 1
    assert "missing_library" in ended.err


def test_its_mistakes_are_not_errors_in_the_system_checks(tmp_path):
    add_package(tmp_path, {"other/tasks.py": "print 'Python 2'"}, None)
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    apps = ["vtrr_django", "other"]
    project = Project(tmp_path, {}, INSTALLED_APPS=apps, DATABASES={"default": database})
    assert "vtrr_worker skips this module" in project.manage("check")


@pytest.mark.parametrize(
    "package",
    [
        pytest.param([{"site_package/settings.py": "['vtrr_django']"}, None], id="a wheel"),
        pytest.param([{"finder.py": ""}, ["finder.py"]], id="editable"),
        pytest.param([{}, None, "egg-info/SOURCES.txt"], id="a source tree"),
    ],
)
def test_the_projects_own_module_is_fatal_even_if_pip_has_installed_it(tmp_path, package):
    with call_worker("--burst", env=add_package(tmp_path, *package)) as worker:
        ended = worker.end()
    assert ended.status == 1
    assert ended.err.endswith("No module named 'missing_library'\n")


@pytest.mark.slow
@pytest.mark.django_slack
def test_django_slack_without_celery(tmp_path):
    package = Path(services.need_package("django_slack").__file__)
    env = install(tmp_path, tasks=TASK, __init__="import sys; sys.modules['celery'] = None")
    env["PYTHONPATH"] += f"{os.pathsep}{package.parents[1]}"
    enqueue("work")
    ended = run_burst(tmp_path, env=env | {"VTRR_TEST_EXTRA_APP": "django_slack own_app"})
    assert (ended.status, counts("completed")) == (0, [1]), ended.err
    assert "Could not import django_slack.tasks" in ended.err
