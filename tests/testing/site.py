"""A project whose development site has jobs in a Redis server, which is also its broker."""

import contextlib
import shlex
import shutil

from tests import launcher
from tests.docs.project import shell
from tests.migrated import migrated_database

FILES = {
    "settings.py": """
import os
URL = os.environ["URL"]
SECRET_KEY, STATIC_URL, ROOT_URLCONF = "x", "static/", "urls"
ALLOWED_HOSTS = ["*"]
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "vtrr_django", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}}
CACHES = {"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URL}}
TASKS = {"default": {"BACKEND": "vtrr_django.backend.FairBackend", "QUEUES": ["by_url"]}}
CELERY_BROKER_URL = URL
SILENCED_SYSTEM_CHECKS = ["vtrr.E025"]
VTRR = {"QUEUES": {
    "default": {"ENGINE": "redis", "CACHE": "default", "CELERY_QUEUE": "uploads"},
    "by_url": {"ENGINE": "redis", "URL": URL},
    "held": {"ENGINE": "redis", "URL": URL},
    "sql": {"CELERY_QUEUE": "sql"},
}}
exec(os.environ["MORE_SETTINGS"])
""",
    "urls.py": """
from django.http import HttpResponse
from django.urls import path
from shop.tasks import enqueue_all
urlpatterns = [path("", lambda request: HttpResponse(enqueue_all()))]
""",
    "shop/__init__.py": """
import celery
from vtrr_django.contrib.celery import make_fair
app = celery.Celery()
app.config_from_object("django.conf:settings", namespace="CELERY")
make_fair(app, queues={"celery": "held"})
""",
    "shop/models.py": "",
    "shop/apps.py": """
from django.apps import AppConfig
from django.db.models.signals import post_migrate
from vtrr_django import get_queue
def count(**kwargs):
    get_queue().stats()
class Config(AppConfig):
    name = "shop"
    def ready(self):
        from shop import tasks
        tasks.upload.owner.engine, tasks.vtrr.queue.engine
        post_migrate.connect(count, sender=self)
""",
    "shop/tasks.py": """
import redis
from django.conf import settings
from shop import app
from vtrr_django import get_queue
from vtrr_django.contrib.celery import VTRRQueue
try:
    from django.tasks import task
except ImportError:
    from django_tasks import task
vtrr = VTRRQueue(redis.from_url(settings.URL), app, name="files")
QUEUES = [get_queue(), get_queue("by_url"), get_queue("sql"), vtrr.queue]
RAN = []
@get_queue().task
def upload(self): RAN.append("upload")
@get_queue("sql").task
def report(self): RAN.append("report")
@vtrr.task
def convert(self): RAN.append("convert")
@task(queue_name="by_url")
def mail(): RAN.append("mail")
@app.task
def ordinary(): RAN.append("ordinary")
def enqueue_all():
    for one in (upload, report, convert):
        one.enqueue(partition_key="test")
    mail.enqueue()
    ordinary.delay()
    return sum(queue.stats()["ready"] for queue in [*QUEUES, get_queue("held")])
""",
    "seed.py": """
from shop.tasks import upload
for _ in range(5):
    upload.enqueue(partition_key="real")
""",
}

PYTEST = "-m pytest -p no:anyio -p no:schemathesis -p no:randomly -p no:hypothesispytest"


class Site:
    def __init__(self, folder, server):
        self.folder, self.server = folder, server
        (folder / "shop").mkdir()
        self.write(FILES)
        migrated_database(folder / "site.db")
        env = {"URL": server.url(), "MORE_SETTINGS": "", "DJANGO_SETTINGS_MODULE": "settings"}
        seeded = launcher.run("-m", "django", "shell", "-c", "import seed", env=env, cwd=folder)
        assert (seeded.status, self.jobs()) == (0, 5), seeded.err

    def write(self, files):
        for name, text in files.items():
            (self.folder / name).write_text(text)

    def run(self, arguments, settings=""):
        variables = f"URL={self.server.url()} MORE_SETTINGS={shlex.quote(settings)}"
        python = "DJANGO_SETTINGS_MODULE=settings python -W error::UserWarning"
        return shell(self.folder, f"{variables} {python} {arguments}")

    def rename_database(self, name):
        shutil.move(self.folder / "site.db", self.folder / name)
        with self.server.client() as client:  # Otherwise, the queue waits for the old address.
            client.delete("vtrr:default:owner")
        return f"DATABASES['default']['NAME'] = {name!r}"

    def jobs(self):
        with self.server.client() as client:
            return client.hlen("vtrr:default:task")

    def triggers(self, celery_queue):
        with self.server.client() as client:
            return client.llen(celery_queue)

    @contextlib.contextmanager
    def untouched(self):
        """Assert that the block doesn't connect to Redis or change the site's database."""
        database = (self.folder / "site.db").read_bytes()
        with self.server.client() as client:
            client.config_resetstat()
            yield
            assert [name for name in client.info("commandstats") if "resetstat" not in name] == []
            assert client.info("stats")["total_connections_received"] == 0
        assert (self.folder / "site.db").read_bytes() == database
        assert self.jobs() == 5
