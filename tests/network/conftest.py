"""Real workers that reach their database through a relay."""

import json
from contextlib import ExitStack, closing, contextmanager
from unittest import mock

import pytest
from django.db import connections

from tests.management.manage import call_worker
from tests.races.waiting import until
from tests.relay import Relay
from vtrr_django import get_queue
from vtrr_django.db import deadlines, sessions
from vtrr_django.models import CompletedJob

SECONDS = 45
SLEEP = {"postgres": "SELECT pg_sleep({})", "mariadb": "SELECT SLEEP({})"}


class Site:
    def __init__(self, store, settings, stack):
        self.store, self.settings, self.stack = store, settings, stack
        self.relay = stack.enter_context(Relay.to_service(store.name))
        self.queue = get_queue("default")
        self.configure()

    def configure(self, **config):
        self.settings.VTRR = {"QUEUES": {"default": self.store.settings(**config)}}

    def worker(self, *arguments, relayed=True, tick=1, **database):
        env = {"VTRR_TEST_DATABASE": json.dumps(database), "VTRR_TEST_TICK": str(tick)}
        env |= self.relay.environment if relayed else {}
        worker = call_worker(
            *arguments, settings="tests.network.settings", vtrr=self.settings.VTRR, env=env
        )
        self.stack.callback(lambda: print(worker.err))  # noqa: T201 - shown if the test fails
        self.stack.enter_context(worker).wait_for(" started (")
        return worker

    def enqueue(self, tenant, *steps, count=1, task="plain", **options):
        return self.queue.put_each(task, [(tenant, {"args": steps, **options})] * count)

    def execute(self, *statements):
        """Run SQL on this thread's connection, and return the last statement's rows."""
        with connections[self.store.alias].cursor() as cursor:
            for sql in statements:
                cursor.execute(sql)
            return list(cursor.fetchall()) if cursor.description else None

    def completed(self, ids):
        """Wait until these jobs have completed, and return them."""
        jobs = CompletedJob.objects.using(self.store.alias).filter(id__in=ids)
        until(lambda: jobs.count() == len(ids), "the jobs to complete", SECONDS)
        return list(jobs)

    @contextmanager
    def another_connection(self, **changes):
        """Give this thread a new connection for the block. It stays open until the test ends."""
        alias = self.store.alias
        own, other = connections[alias], connections.create_connection(alias)
        other.settings_dict = other.settings_dict | changes
        connections[alias] = self.stack.enter_context(closing(other))
        try:
            yield other
        finally:
            connections[alias] = own

    def relayed_threads(self, **changes):
        """Make the connections of new threads use the relay."""
        relay = {"HOST": "127.0.0.1", "PORT": self.relay.port}
        return mock.patch.dict(connections.settings[self.store.alias], relay | changes)

    def relayed(self):
        return self.another_connection(HOST="127.0.0.1", PORT=self.relay.port)


@pytest.fixture
def site(store, settings, monkeypatch):
    monkeypatch.setenv("PGSSLMODE", "disable")
    with ExitStack() as stack:
        yield Site(store, settings, stack)


@pytest.fixture
def _short_deadlines(monkeypatch):
    monkeypatch.setattr(deadlines, "TICK", 0.2)
    monkeypatch.setattr(sessions, "CONNECT_SECONDS", 2)
