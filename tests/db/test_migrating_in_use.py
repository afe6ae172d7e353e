"""A migration that waits for a long transaction lets others use the table of jobs."""

import pytest

from tests import services
from tests.chaos.databases import MariaDB, PostgreSQL, find_program
from tests.management.shop import Project

pytestmark = pytest.mark.extended

PROGRAM = """
import logging
from django.core.management import call_command
from django.db import OperationalError, connection

READ = "SELECT count(*) FROM vtrr_django_job"
SHOW, SET = {
    "postgresql": ("SHOW lock_timeout", "SET lock_timeout TO '%ds'"),
    "mysql": ("SELECT @@lock_wait_timeout", "SET lock_wait_timeout = %d"),
}[connection.vendor]
backup, worker = connection.copy(), connection.copy()
backup.set_autocommit(False)

def run(connection, sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.description and cursor.fetchone()[0]

def between_attempts(record):
    print("jobs:", run(worker, READ))
    backup.rollback()

def migrate_during_backup(target):
    before = run(connection, SHOW)
    run(backup, READ)
    try:
        call_command("migrate", "vtrr_django", target, verbosity=0)
    except OperationalError:
        print("timed out")
    columns = worker.introspection.get_table_description(worker.cursor(), "vtrr_django_job")
    print("column:", "postponement" in [column.name for column in columns])
    assert run(connection, SHOW) == before

call_command("migrate", "vtrr_django", "0021", verbosity=0)
logging.getLogger("vtrr_django").addFilter(between_attempts)
migrate_during_backup("0022")
run(connection, SET % 1)
migrate_during_backup("0021")
run(connection, SET % 600)
migrate_during_backup("0021")

# 0024 stops after some of its tables, and then continues.
call_command("migrate", "vtrr_django", "0023", verbosity=0)
READ = "SELECT count(*) FROM vtrr_django_lockrequest"
run(connection, SET % 1)
migrate_during_backup("0024")
run(connection, SET % 600)
migrate_during_backup("0024")
print("stores:", run(worker, "SELECT count(store) FROM vtrr_django_lockrequest"))
"""


@pytest.mark.parametrize(
    ("kind", "program"), [(PostgreSQL, "initdb"), (MariaDB, "mariadb-install-db")]
)
def test_it_waits_in_attempts_and_keeps_the_connections_own_timeout(tmp_path, kind, program):
    services.need_program(find_program(program) or program)
    driver = "import pymysql; pymysql.install_as_MySQLdb()"
    with kind() as server:
        project = Project(tmp_path, {"__init__": driver}, DATABASES={"default": server.settings()})
        output = project.manage("shell", "-v0", "-c", f"exec({PROGRAM!r}, {{}})")
    assert output.splitlines() == [
        *("jobs: 0", "column: True"),
        *("timed out", "column: True"),
        *("jobs: 0", "column: False"),
        *("timed out", "column: True"),
        *("jobs: 0", "column: True", "stores: 0"),
    ]
