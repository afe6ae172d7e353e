"""The commands and the admin know a VTRRQueue that an app's tasks.py declares."""

import json

import pytest

from tests.management.shop import Project
from tests.migrated import migrated_database

pytestmark = pytest.mark.extended

QUEUES = """
import os, redis
from celery import Celery
from vtrr_django.contrib.celery import VTRRQueue

def make_queue(name, url={url!r}):
    app = Celery("shop", broker={url!r})
    return VTRRQueue(redis.Redis.from_url(url), app, name=name, celery_queue=name)
"""

TASKS = """
from shop.queues import make_queue

@make_queue({name!r}).task
def parse(self): pass
"""

ADMIN = {
    "INSTALLED_APPS": [
        *(f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "sessions")),
        *("django.contrib.messages", "vtrr_django", "shop"),
    ],
    "MIDDLEWARE": [
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
    ],
    "TEMPLATES": [
        {
            "BACKEND": "django.template.backends.django.DjangoTemplates",
            "APP_DIRS": True,
            "OPTIONS": {
                "context_processors": [
                    "django.template.context_processors.request",
                    "django.contrib.auth.context_processors.auth",
                    "django.contrib.messages.context_processors.messages",
                ]
            },
        }
    ],
    "ROOT_URLCONF": "shop.urls",
    "STATIC_URL": "/static/",
    "ALLOWED_HOSTS": ["*"],
}
URLS = """
from django.contrib import admin
from django.urls import path
urlpatterns = [path("admin/", admin.site.urls)]
"""
LOG_IN = """
from django.contrib.auth.models import User
from django.test import Client
client = Client()
client.force_login(User.objects.create_superuser("root"))
"""


@pytest.fixture
def server(own_redis):
    return own_redis()


@pytest.fixture
def make_project(tmp_path, server):
    path = migrated_database(tmp_path / "db.sqlite3")
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": path}

    def make(name="uploads", tasks="", **settings):
        modules = {
            "queues": QUEUES.format(url=server.url()),
            "tasks": TASKS.format(name=name) + tasks,
            "urls": URLS,
        }
        return Project(tmp_path, modules, DATABASES={"default": database}, **ADMIN, **settings)

    return make


def shell(project, code):
    return project.manage("shell", "-v0", "-c", code)


@pytest.mark.parametrize("name", ["uploads", "default"])
def test_reclaim(make_project, server, name):
    project = make_project(name)
    shell(project, "from shop.tasks import parse; parse.queue('a', [{}]); parse.owner.lease()")
    with server.client() as client:
        client.delete(name)
        client.zincrby(
            f"vtrr:{name}:inflight", -3600, *client.zrange(f"vtrr:{name}:inflight", 0, 0)
        )
        assert f"Reclaimed 1 expired lease in queue {name}." in project.manage("vtrr_reclaim")
        assert client.llen(name), "It sends a trigger."


def test_other_commands(make_project):
    project = make_project()
    shell(project, "from shop.tasks import parse; parse.queue('a', [{'id': 'one'}])")
    assert "--queue is required" in project.manage("vtrr_pause", status=1)
    assert "Did you mean 'uploads'?" in project.manage("vtrr_pause", "--queue", "upload", status=1)
    project.manage("vtrr_pause", "--queue", "uploads")
    assert "Queue uploads: ok" in project.manage("vtrr_health")
    assert "Cancelled job one." in project.manage("vtrr_job", "one", "--stop")


def test_a_task_in_a_module_that_tasks_py_imports(make_project, tmp_path):
    project = make_project()
    (tmp_path / "shop/tasks.py").rename(tmp_path / "shop/work.py")
    (tmp_path / "shop/tasks.py").write_text("from shop import work")
    assert "Queue uploads: ok" in project.manage("vtrr_health")


def test_beside_a_configured_queue_in_the_same_redis(make_project, server):
    project = make_project(VTRR={"QUEUES": {"mails": {"ENGINE": "redis", "URL": server.url()}}})
    shell(project, "from shop.tasks import parse; parse.queue('a', [{}])")
    assert "Paused queue mails." in project.manage("vtrr_pause")
    output = project.manage("vtrr_stats")
    assert "uploads" in output
    assert "orphaned" not in output


def test_the_outage_of_one_is_not_that_of_another(make_project, tmp_path):
    project = make_project(tasks=f"down = make_queue('down', 'unix://{tmp_path}/missing.sock')")
    with project.start("vtrr_health", "--json") as process:
        report = json.loads(process.end().out)
    statuses = {one["queue"]: one["status"] for one in report["queues"]}
    assert statuses == {"default": "ok", "down": "critical", "uploads": "ok"}


def test_the_admin_of_a_process_that_has_not_imported_the_tasks(make_project):
    project = make_project()
    shell(
        project,
        "from shop.tasks import parse; queue = parse.owner; parse.queue('a', [{'id': 'one'}])\n"
        "queue.fail(*queue.lease(), 'broken'); queue.archive(); parse.queue('a', [{}])",
    )
    code = """
import re, sys
assert "shop.tasks" not in sys.modules
pages = ["/admin/vtrr_django/queuestate/", "/admin/vtrr_django/failedjob/"]
for page in pages:  # Follow every link that has the queue's name.
    response = client.get(page, follow=True)
    assert response.status_code == 200, page
    assert "not configured" not in response.text, page
    links = re.findall(r'href="(/admin/[^"?#]*uploads[^"?#]*)', response.text)
    pages += [link for link in dict.fromkeys(links) if link not in pages]
print(*pages)
"""
    assert "/admin/vtrr_django/queuestate/uploads/" in shell(project, LOG_IN + code)


def test_the_admin_does_not_import_other_tasks(make_project, tmp_path):
    project = make_project()
    (tmp_path / "shop/tasks.py").write_text("import celery")
    (tmp_path / "shop/queues.py").unlink()
    code = """
import sys
print(client.get("/admin/vtrr_django/queuestate/").status_code, "shop.tasks" in sys.modules)
"""
    assert shell(project, LOG_IN + code) == "200 False\n"
