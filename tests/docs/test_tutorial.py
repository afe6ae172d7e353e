"""The tutorial does what it says, and the README repeats examples that are run."""

import re

import pytest

from tests.docs.pages import blocks, example, read
from tests.docs.project import run_code
from vtrr_django.conf import parse


@pytest.mark.extended
def test_first_project(tutorial):
    _, output = tutorial
    [expected] = blocks("tutorial/first-project", "text")
    assert re.findall(r"Processing .*", output) == expected.splitlines()
    assert "vtrr.W" not in output


@pytest.mark.extended
def test_views(project):
    output = run_code(
        project,
        """
time.sleep = lambda seconds: None
client.force_login(User.objects.create_user("ann"))
client.post("/", {"filenames": "one.pdf two.pdf notes.txt"})
print(client.get("/").text)
run_jobs(skip_delays=True)
print(client.get("/").text)
client.force_login(User.objects.create_user("bob"))
print(client.get("/").text)
""",
    )
    [expected] = blocks("tutorial/views-and-admin", "text")
    waiting = ["one.pdf: waiting", "two.pdf: waiting", "notes.txt: waiting"]
    assert re.findall(r"<li>(.*)</li>", output) == [*waiting, *expected.splitlines()]


def test_the_readme_repeats_examples_that_are_run():
    settings, task, enqueue, redis, upload, backend, celery = blocks("README", "python")
    assert '"COST": "runtime"' in settings
    assert '"COST": "runtime"' in example("tutorial/first-project", "VTRR =")
    assert task in blocks("tutorial/first-project", "python")
    assert enqueue in blocks("guides/tenants", "python")
    assert settings.partition("# Only for SQLite")[2] in read("tutorial/first-project")
    assert "transaction_mode" in settings
    assert redis in blocks("guides/redis-and-celery", "python")
    for line in upload.splitlines():
        assert line in example("guides/redis-and-celery", "def upload")
    assert backend in blocks("guides/django-tasks", "python")
    assert celery in blocks("guides/existing-celery", "python")


def test_the_readmes_settings_for_celery_keep_retries():
    first, *_, redis = blocks("README", "python")[:4]
    names = {"INSTALLED_APPS": [], "DATABASES": {"default": {}}}
    exec(first + redis, names)  # noqa: S102 - our own example
    assert parse(names["VTRR"]).queues["default"].retry.max_retries == 3
