"""What a module may do at import: declare tasks, on queues whose settings name what imports it."""

from __future__ import annotations

import textwrap
from pathlib import Path

import pytest

from tests import launcher
from tests.launcher import ROOT, Ended


class Project:
    """A Django project whose models import its tasks, and its billing its models."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        (folder / "shop").mkdir()
        self.write("shop/__init__.py", "")
        self.write("shop/models.py", "from shop import tasks\nclass Plan: shares = {'a': 2}")
        self.write(
            "shop/billing.py",
            "from shop.models import Plan\ndef share_of(key): return Plan.shares.get(key)",
        )

    def write(self, path: str, text: str) -> None:
        (self._folder / path).write_text(textwrap.dedent(text))

    def run(self, tasks: str, queue: str, then: str = "") -> Ended:
        """Set Django up with tasks and the settings of a queue; then run more."""
        self.write("shop/tasks.py", tasks)
        code = f"""
            from django.conf import settings
            settings.configure(
                INSTALLED_APPS=["vtrr_django", "shop"],
                DATABASES={{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "x"}}}},
                VTRR={{"QUEUES": {{"mails": {queue}}}}},
            )
            import django
            django.setup()
            from django.core.management import call_command
            from vtrr_django import get_queue
        """
        code = textwrap.dedent(code) + textwrap.dedent(then)
        return launcher.run("-W", "error", "-c", code, cwd=self._folder, env={"PYTHONPATH": ROOT})


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


TWO_TASKS = """
    from vtrr_django import get_queue
    queue = get_queue("mails")
    @queue.task
    def one(self): pass
    @queue.task
    def two(self): pass
"""
LITEWORKS = """
    from dataclasses import dataclass
    from vtrr_django.client import Liteworks
    @dataclass
    class Note: text: str
    for name in ("mails", "others"):
        @Liteworks(name).handler
        def note(message: Note): pass
    from vtrr_django import get_queue
    queue = get_queue("mails")
"""
SHARES = "{'SHARES': 'shop.billing.share_of'}"


def test_settings_may_name_what_imports_the_tasks(project):
    ended = project.run(
        TWO_TASKS + LITEWORKS,
        SHARES,
        "print(len(get_queue('mails').runnables), get_queue('mails').config.shares('a'))",
    )
    assert ended.out.split() == ["3", "2"], ended.err


def test_what_is_wrong_in_settings_is_for_the_checks_to_say(project):
    ended = project.run(TWO_TASKS + LITEWORKS, "{'SHARE': 1}", "call_command('check')")
    assert "(vtrr.E001)" in ended.err
    assert "SHARES" in ended.err


def test_celery_knows_all_tasks_that_were_imported_during_the_setup(project):
    code = "import celery; print(*celery.Celery(broker='memory://').tasks)"
    ended = project.run(TWO_TASKS, "{'CELERY_QUEUE': 'c'}", code)
    assert {"shop.tasks.one", "shop.tasks.two"} <= set(ended.out.split()), ended.err


@pytest.mark.extended
def test_tasks_of_a_vtrr_queue_are_known_to_celery(project):
    project.write("shop/capp.py", "import celery; app = celery.Celery(broker='memory://')")
    tasks = """
        import redis
        from shop.capp import app
        from vtrr_django.contrib.celery import VTRRQueue
        queue = VTRRQueue(redis.Redis(), app, name="own")
        @queue.task
        def job(self): pass
    """
    ended = project.run(
        tasks, "{}", "from shop.capp import app; print('shop.tasks.job' in app.tasks)"
    )
    assert ended.out.split() == ["True"], ended.err
