"""The system checks that ``migrate`` runs meet the tables of the previous release."""

import pytest

from tests import services
from tests.chaos.databases import PostgreSQL, find_program
from tests.management.shop import Project

pytestmark = pytest.mark.extended


def test_the_checks_need_no_column_that_is_about_to_be_added(tmp_path, own_redis):
    """Other databases report a missing column like an outage, which the checks ignore."""
    services.need_program(find_program("initdb") or "initdb")
    queues = {"one": {}, "two": {"ENGINE": "redis", "URL": own_redis().url()}}
    with PostgreSQL() as server:
        databases = {"default": server.settings()}
        project = Project(tmp_path, {}, DATABASES=databases, VTRR={"QUEUES": queues})
        project.manage("migrate", "vtrr_django", "0026")
        assert "Applying vtrr_django.0027" in project.manage("migrate")
