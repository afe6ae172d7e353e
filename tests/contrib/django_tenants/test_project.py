"""The manual's recipe, with the real django-tenants and tenant-schemas-celery packages."""

import json
import os
from contextlib import contextmanager

import psycopg
import pytest
import redis

from tests import launcher, services
from tests.contrib.django_tenants.reports import read_reports
from tests.docs.pages import blocks, example
from tests.races.waiting import until

pytestmark = [pytest.mark.oldest_celery, pytest.mark.extended, pytest.mark.service("postgres")]

ACME, GLOBEX, PUBLIC = ("acme", "acme"), ("globex", "globex"), ("public", "")
SWITCHES = {
    **dict.fromkeys(["switched", "asgi", "command"], GLOBEX),
    "switched back": ACME,
    "public": ("public", "public"),
}
CALLBACKS = {
    "callback, block first": GLOBEX,
    "callback, schema first": GLOBEX,
    "callback, inner switch": GLOBEX,
    "callback, own switch": GLOBEX,
    "callback, only a block": GLOBEX,
    "callback, only a switch": ACME,
}
NUMBERED = f"{__package__}.customers.numbered"


@contextmanager
def database(name, template):
    at = services.SERVICES["postgres"].settings()
    login = {key.lower(): at[key] for key in ("HOST", "PORT", "USER", "PASSWORD")}
    with psycopg.connect(**login, dbname=at["NAME"], autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name} TEMPLATE {template}")
        try:
            yield {"TENANTS_DATABASE": name}
        finally:
            connection.execute(f"DROP DATABASE {name} WITH (FORCE)")


def run(env, *scenario):
    ended = launcher.run("-m", f"{__package__}.project", *scenario, env=env)
    assert ended.status == 0, ended.err
    return ended.out


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    services.need("postgres")
    folder = tmp_path_factory.mktemp("tenants")
    (folder / "documented.py").write_text(example("guides/tenants", "def tenant_scope"))
    with database(f"test_vtrr_tenants_{os.getpid()}", "template1") as env:
        env |= {"DJANGO_SETTINGS_MODULE": f"{__package__}.settings", "PYTHONPATH": folder}
        env["TENANTS_RECIPE"] = "documented"
        run(env, "create_tenants")
        yield env


@pytest.fixture
def env(template):
    name = template["TENANTS_DATABASE"]
    with database(f"{name}_copy", name) as copy:
        yield template | copy


def test_jobs_run_in_their_tenants_schema(env):
    results = json.loads(run(env, "scopes"))
    assert results.pop("gone").startswith("Tenant 'gone' does not exist.")
    assert results.pop("hang").startswith("SoftTimeLimitExceeded")
    assert results == {"acme": ["follow-up", "view"], "globex": ["atomic"], "public": "public"}


def test_a_cached_search_path_is_set_again_after_a_change_of_tenant(env):
    assert json.loads(run(env | {"TENANTS_RECIPE": ""}, "search_paths")) == ["public"] * 3


@pytest.mark.parametrize("task", ["django_task", "queue_task"])
def test_the_innermost_schema_or_tenant_block_decides(env, task):
    others = ["block in a view", "nested", "from a job", "from a job without a tenant"]
    assert read_reports(run(env, "own_tasks", task)) == {
        **SWITCHES,
        **CALLBACKS,
        **dict.fromkeys(others, GLOBEX),
        "back to public": ("public", "public"),
        "back to the view's": ACME,
        "new tenant": ("initech", "initech"),
    }


def test_keys_that_are_not_schema_names_stay(env):
    reports = read_reports(run(env | {"TENANTS_RECIPE": NUMBERED}, "numbered_tasks"))
    assert reports == {"block": ("globex", "2"), "no block": PUBLIC, "callback": ("globex", "2")}


@pytest.mark.beat
def test_our_beat_entries_are_only_in_the_public_schema(env):
    services.need_package("django_celery_beat")
    schemas = json.loads(run(env | {"TENANTS_BEAT": "1"}, "database_scheduler"))
    assert set(schemas.values()) == {"public"}


class TestCommands:
    ROUTER = {"TENANTS_ROUTER": "vtrr_django.routers.VTRRRouter"}
    REPORTS = dict.fromkeys(["single", "member"], ("initech", "initech"))

    def manage(self, env, *arguments, status=0):
        ended = launcher.run("-m", "django", *arguments, env=env)
        assert ended.status == status, ended.err
        return ended.out + ended.err

    def execute(self, env, sql):
        code = f"from django.db import connection; connection.cursor().execute({sql!r})"
        self.manage(env, "shell", "-c", code)

    @pytest.mark.parametrize("router", [{}, ROUTER], ids=["guide", "our router"])
    def test_they_pass_the_system_checks(self, env, router):
        env |= router
        self.execute(env, "CREATE SCHEMA other_project CREATE TABLE vtrr_django_job ()")
        run(env, "new_tenant")
        run(env, "new_tenants_jobs")
        assert "(vtrr." not in self.manage(env, "migrate_schemas")
        assert "default" in self.manage(env, "tenant_command", "vtrr_stats", "--schema=acme")
        assert read_reports(self.manage(env, "vtrr_worker", "--burst")) == self.REPORTS

    def test_tables_in_a_tenants_schema_are_reported_and_can_be_removed(self, env):
        run(env | {"TENANTS_ROUTER": "__main__.ReleasedRouter"}, "new_tenant")
        env |= self.ROUTER
        assert "vtrr.W029" in self.manage(env, "migrate_schemas")
        run(env, "new_tenants_jobs")
        assert ": initech." in self.manage(env, "migrate_schemas", status=1)
        assert "vtrr.E023" in self.manage(env, "vtrr_worker", "--burst")

        self.manage(env, "migrate_schemas", "--skip-checks")
        [sql] = [one for one in blocks("reference/upgrading", "postgresql") if "pg_tables" in one]
        self.execute(env, sql)
        assert "(vtrr." not in self.manage(env, "migrate_schemas")
        assert read_reports(self.manage(env, "vtrr_worker", "--burst")) == self.REPORTS


@pytest.mark.service("redis")
class TestTenantSchemasCelery:
    EXPECTED = {
        **SWITCHES,
        **CALLBACKS,
        "callback, only a block": ACME,  # As without a callback, the add-on's schema decides.
        **dict.fromkeys(["on commit", "retry", "chain", "globex header", "beat"], GLOBEX),
        **dict.fromkeys(["from a task", "from a public task"], GLOBEX),
        **dict.fromkeys(["public", "public header", "trigger", "back to public"], PUBLIC),
        **dict.fromkeys(["converted", "our header", "back to the view's"], ACME),
        "stored": ("globex", "acme"),
    }

    def reports(self, env, scenario, count):
        command = "-m", "celery", "-A", f"{__package__}.celery", "worker", "-Q", "celery,triggers"
        try:
            run(env, scenario)
            with launcher.start(*command, "-c", "1", "--without-mingle", env=env) as worker:
                until(lambda: len(read_reports(worker.err)) == count, lambda: worker.err)
                assert "Traceback" not in worker.err
                return read_reports(worker.err)
        finally:
            with redis.Redis.from_url(services.SERVICES["redis"].url("redis")) as client:
                for key in client.scan_iter(f"{env['TENANTS_DATABASE']}:*", count=1000):
                    client.delete(key)

    def test_with_the_recipe(self, env):
        assert self.reports(env, "celery_tasks", len(self.EXPECTED)) == self.EXPECTED

    def test_the_bare_line_runs_tasks_where_plain_celery_does(self, env):
        reports = self.reports(env | {"TENANTS_RECIPE": ""}, "celery_tasks", len(self.EXPECTED))
        assert reports == self.EXPECTED | {
            "on commit": ACME,
            "our header": ("public", "acme"),
            "converted": ("acme", None),
        }

    def test_a_scope_with_other_keys_does_not_replace_the_schema(self, env):
        reports = self.reports(env | {"TENANTS_RECIPE": NUMBERED}, "celery_switches", 5)
        assert reports == {
            **dict.fromkeys(["switched", "asgi"], ("globex", "1")),
            "switched back": ("acme", "1"),
            "public": PUBLIC,
            "command": ("globex", ""),
        }
