"""Under gevent, a write waits for SQLite's lock as it would in a thread."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.extended

PROGRAM = """
import sys
if sys.argv[1] == "gevent":
    from gevent import monkey
    monkey.patch_all()

import threading, time
import django
from django.conf import settings
from django.db import OperationalError, connection, connections, transaction

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}
settings.configure(
    INSTALLED_APPS=["vtrr_django"],
    DATABASES={
        "default": database,
        "impatient": database | {"OPTIONS": {"timeout": 0.05}},
        "patient": database | {"OPTIONS": {"timeout": 3600}},
        "unrelated": database | {"NAME": "other"},
    },
)
django.setup()
from vtrr_django.db.store import Store, lock_timeout

def run(sql, alias="default"):
    return connections[alias].cursor().execute(sql).fetchall()

def write(alias="default"):
    run("INSERT INTO own VALUES (1)", alias)

def in_the_store():
    with lock_timeout(5):
        Store("default").transact(lambda cursor: write())

def after_a_read():
    with transaction.atomic("patient"):
        run("SELECT * FROM own", "patient")
        write("patient")

def while_locked(name, action, seconds=None):
    locked, done = threading.Event(), threading.Event()
    def hold(cursor):
        locked.set()
        done.wait(seconds)
    holder = threading.Thread(target=Store("default").transact, args=[hold], daemon=True)
    holder.start()
    locked.wait()
    try:
        action()
        print(name, "ok")
    except OperationalError as error:
        print(name, error, error.__cause__.sqlite_errorname)
    done.set()
    holder.join()

run("CREATE TABLE vtrr_django_queuestate (queue)")
for alias in ("default", "unrelated"):
    run("CREATE TABLE own (id)", alias)
while_locked("write", write, 0.1)
while_locked("atomic", transaction.atomic(write), 0.1)
while_locked("store", in_the_store, 0.1)
while_locked("nested", transaction.atomic(in_the_store), 0.1)
while_locked("read", transaction.atomic(lambda: run("SELECT * FROM own")))
while_locked("unrelated", lambda: write("unrelated"))
while_locked("timeout", lambda: write("impatient"))
while_locked("upgrade", after_a_read)
print(run("SELECT count(*) FROM own"), run("PRAGMA busy_timeout"))
print(len(connection.execute_wrappers))
"""


@pytest.mark.parametrize(("kind", "wrappers"), [("threads", "0"), ("gevent", "1")])
def test_writes_while_a_transaction_of_the_store_has_yielded(tmp_path, kind, wrappers):
    command = [sys.executable, "-c", PROGRAM, kind]
    result = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
    )
    assert result.stdout.splitlines() == [
        *(f"{name} ok" for name in ("write", "atomic", "store", "nested", "read", "unrelated")),
        *(f"{name} database is locked SQLITE_BUSY" for name in ("timeout", "upgrade")),
        "[(4,)] [(5000,)]",
        wrappers,
    ], result.stderr
