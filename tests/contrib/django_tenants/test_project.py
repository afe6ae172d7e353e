"""The manual's ``TENANT_SCOPE`` and middleware, with the real django-tenants package."""

import json
import os

import psycopg
import pytest

from tests import launcher, services
from tests.docs.pages import example

pytestmark = pytest.mark.extended


@pytest.fixture
def database():
    at, name = services.SERVICES["postgres"].settings(), f"test_vtrr_tenants_{os.getpid()}"
    login = {key.lower(): at[key] for key in ("HOST", "PORT", "USER", "PASSWORD")}
    with psycopg.connect(**login, dbname=at["NAME"], autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name}")
        yield name
        connection.execute(f"DROP DATABASE {name} WITH (FORCE)")


@pytest.mark.service("postgres")
def test_jobs_run_in_their_tenants_schema(database, tmp_path):
    (tmp_path / "documented.py").write_text(example("tenant-context", "def tenant_scope"))
    ended = launcher.run("-m", f"{__package__}.project", database, env={"PYTHONPATH": tmp_path})
    assert ended.status == 0, ended.err
    results = json.loads(ended.out)
    assert results.pop("gone").startswith("Tenant 'gone' does not exist.")
    assert results.pop("hang").startswith("SoftTimeLimitExceeded")
    assert results == {"acme": ["follow-up", "view"], "globex": ["atomic"], "public": "public"}
