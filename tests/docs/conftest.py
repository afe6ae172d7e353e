import shutil

import pytest

from tests.docs.pages import blocks
from tests.docs.project import add_files, run_code, run_commands, shell

FORGET_THE_WORKER = """
from vtrr_django.models import QueueTotals, WorkerSighting
WorkerSighting.objects.all().delete()
QueueTotals.objects.update(leased_at=None, reclaimed_at=None)
"""


@pytest.fixture(scope="session")
def tutorial(tmp_path_factory):
    """Return the tutorial's project with the files of both parts, and the output of part 1."""
    folder = tmp_path_factory.mktemp("docs")
    _install, create, *commands = blocks("tutorial/first-project", "console")
    shell(folder, create)
    project = folder / "mysite"
    assert add_files(project, "tutorial/first-project") == ""
    output = run_commands(project, "".join(commands))
    assert add_files(project, "tutorial/views-and-admin") == ""
    # Otherwise, health would report that worker only to the tests of the next minute.
    run_code(project, FORGET_THE_WORKER)
    return project, output


@pytest.fixture
def project(tutorial, tmp_path):
    return shutil.copytree(tutorial[0], tmp_path / "mysite")
