import json
import re
import sqlite3
from contextlib import closing
from dataclasses import dataclass, field, replace

import pytest

from tests import launcher

SQLITE = {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": {"transaction_mode": "IMMEDIATE"}}

pytestmark = [pytest.mark.extended]


@dataclass(frozen=True)
class Site:
    """A project's settings. Each method runs in a new process."""

    database: dict
    url: str
    prefix: str = ""
    queue: dict = field(default_factory=dict)
    others: tuple = ()

    def start(self, *command):
        cache = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": self.url}
        queue = {"ENGINE": "redis", "CACHE": "default", **self.queue}
        settings = {
            "DATABASES": {"default": self.database},
            "CACHES": {"default": cache | {"KEY_PREFIX": self.prefix}},
            "VTRR": {"QUEUES": dict.fromkeys(["default", *self.others], queue)},
        }
        env = {"DJANGO_SETTINGS_MODULE": "tests.two_sites.settings"}
        return launcher.start(*command, env=env | {"VTRR_TEST_SITE": json.dumps(settings)})

    def manage(self, *arguments, status=0):
        with self.start("-m", "django", *arguments) as process:
            ended = process.end()
        assert ended.status == status, ended.err
        return ended.out + ended.err

    def start_code(self, code):
        setup = "import django; django.setup(); from tests.two_sites.tasks import *\n"
        return self.start("-c", setup + code)

    def shell(self, code, status=0):
        with self.start_code(code) as process:
            ended = process.end()
        assert ended.status == status, ended.err
        return ended.out + ended.err

    def enqueue(self, names, status=0):
        return self.shell(f"parse.queue('acme', [{{'args': [x]}} for x in {names!r}])", status)

    def work(self):
        """Run the waiting jobs, and return their names."""
        return "".join(re.findall(r"parsed (\w)", self.manage("vtrr_worker", "--burst")))

    def on_sqlite(self, path, **changes):
        return replace(self, database=SQLITE | {"NAME": str(path)}, **changes)

    def copy_to(self, path, **changes):
        """Return a site with a copy of this one's SQLite database."""
        source, target = sqlite3.connect(self.database["NAME"]), sqlite3.connect(path)
        with closing(source), closing(target):
            source.backup(target)
        return self.on_sqlite(path, **changes)


@pytest.fixture
def server(disposable_redis):
    return disposable_redis


@pytest.fixture(scope="session")
def _migrated(tmp_path_factory):
    """Two sites whose databases were migrated separately."""
    folder, blank = tmp_path_factory.mktemp("sites"), Site({}, "redis://unused")
    sites = [blank.on_sqlite(folder / name) for name in ("first", "second")]
    for site in sites:
        site.manage("migrate", "--skip-checks")
    return sites


@pytest.fixture
def production(_migrated, server, tmp_path):
    return _migrated[0].copy_to(tmp_path / "production", url=server.url(1), prefix="production")


@pytest.fixture
def staging(_migrated, server, tmp_path):
    return _migrated[1].copy_to(tmp_path / "staging", url=server.url(1), prefix="staging")


@pytest.fixture
def redis(server):
    """A client for the sites' Redis database."""
    with server.client() as client:
        client.connection_pool.connection_kwargs["db"] = 1
        yield client
