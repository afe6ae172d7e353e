"""Jobs that use the "postgres" database in different ways. A failed assertion fails the job."""

import asyncio
import time
from pathlib import Path

from asgiref.sync import sync_to_async
from django.db import connections

from tests.races.waiting import until


def query(sql="SELECT 1"):
    with connections["postgres"].cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0]


def wait(self, folder):
    """Record the start in ``folder``, then wait until the test creates ``go`` beside it."""
    Path(folder, self.request.id).touch()
    until(Path(folder).with_name("go").exists, "the test")


def query_then_wait(self, folder):
    query()
    wait(self, folder)


def query_then_sleep(self, seconds):
    query("SELECT set_config('search_path', 'tenant', false)")
    time.sleep(seconds)
    assert query("SHOW search_path") == "tenant"
    query("SELECT set_config('search_path', 'public', false)")


def sleep_then_query(self, seconds):
    time.sleep(seconds)
    query()


async def query_in_threads(self):
    call = sync_to_async(query, thread_sensitive=False)
    for _ in range(25):
        await call()
    await asyncio.gather(*(call("SELECT pg_sleep(0.002)") for _ in range(50)))


async def query_in_the_loop(self):
    query()


def check_query_log(self):
    assert not connections["postgres"].queries
    query()
    assert connections["postgres"].queries


ALL = [
    wait,
    query_then_wait,
    query_then_sleep,
    sleep_then_query,
    query_in_threads,
    query_in_the_loop,
    check_query_log,
]
