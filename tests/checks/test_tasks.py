"""The checks that import tasks."""

import sys
import uuid

import pytest
from django.core.checks import ERROR, WARNING, run_checks

from tests.management.manage import run


def write_app(folder, source):
    name = f"app_{uuid.uuid4().hex}"
    (folder / name).mkdir()
    (folder / name / "__init__.py").touch()
    (folder / name / "tasks.py").write_text(source)
    return name


def found(check_id):
    return [message for message in run_checks(tags=["vtrr"]) if message.id == check_id]


@pytest.fixture
def install(settings, tmp_path, monkeypatch):
    """A function that installs an app with the given tasks.py, and returns its name."""
    settings.SILENCED_SYSTEM_CHECKS = []

    def install(source):
        name = write_app(tmp_path, source)
        monkeypatch.syspath_prepend(tmp_path)
        settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, name]
        return name

    return install


def test_each_failing_module_is_reported_with_its_line(install, tmp_path):
    expected = {
        install("\nimport missing_package"): "ModuleNotFoundError",
        install("import sys\nsys.exit('usage')"): "SystemExit",
        install("import os\nint(os.environ.get('ONLY_ON_WORKERS'))"): "TypeError",
        install("\ndef broken(:"): "SyntaxError",
        install("import vtrr_django\nvtrr_django.get_queue().task(retries=1)"): "TypeError",
    }
    healthy = install("")
    messages = [*found("vtrr.W022"), *found("vtrr.E020")]
    assert [message.level for message in messages] == [WARNING] * 3 + [ERROR] * 2
    for message, (app, error) in zip(messages, expected.items(), strict=True):
        assert message.obj == f"{app}.tasks"
        assert f"{error} at {tmp_path / app / 'tasks.py'}:2: " in message.msg
    assert f"{healthy}.tasks" in sys.modules


def test_silencing_skips_the_imports_unless_time_limits_matter(install, settings):
    module = f"{install('')}.tasks"
    settings.SILENCED_SYSTEM_CHECKS = ["vtrr.W022"]
    run_checks(tags=["vtrr"])
    assert module not in sys.modules
    settings.VTRR = {"QUEUES": {"unrenewed": {"HEARTBEAT": False}}}
    run_checks(tags=["vtrr"])
    assert module in sys.modules


@pytest.mark.extended
def test_a_query_at_import_does_not_stop_migrate(tmp_path):
    app = write_app(tmp_path, "from vtrr_django.models import Job\nJob.objects.count()")
    (tmp_path / "project.py").write_text(
        f"INSTALLED_APPS = ['vtrr_django', '{app}']\n"
        "DATABASES = {'default': {'ENGINE': 'django.db.backends.sqlite3', 'NAME': ':memory:'}}"
    )
    ended = run(
        tmp_path, "migrate", "vtrr_django", "0001", f"--pythonpath={tmp_path}", settings="project"
    )
    assert ended.status == 0, ended.err
    assert "vtrr.W022" in ended.err
    assert "queries the database" in ended.err


def test_a_task_on_a_queue_that_is_not_configured(install, settings):
    app = install("import vtrr_django\n@vtrr_django.get_queue('typo').task\ndef send(self): ...")
    assert any(f"{app}.tasks.send" in message.msg for message in found("vtrr.W023"))
    for vtrr in ({"QUEUES": {"typo": {}}}, {"INVALID": 1}):
        settings.VTRR = vtrr
        assert not any(app in message.msg for message in found("vtrr.W023"))
