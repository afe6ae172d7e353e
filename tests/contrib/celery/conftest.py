"""Fixtures for tests that use a real broker and real Celery workers."""

import uuid
from contextlib import closing, contextmanager

import pytest
from django.test import override_settings

from tests import services
from tests.contract.stores import STORES
from tests.contrib.celery.project.plan import Plan
from tests.contrib.celery.site import Site


@pytest.fixture
def _django_db_helper():
    """Stop pytest-django from flushing the database while a shared worker is using it."""


@pytest.fixture(scope="module")
def open_site(django_db_setup, django_db_blocker, tmp_path_factory):
    """A context manager that configures queues on a store and a broker, and yields a Site."""

    @contextmanager
    def start(store_name, broker, queues):
        for name in {store_name, broker} - {"sqlite"}:
            services.need(name)
        store, folder = STORES[store_name](), tmp_path_factory.mktemp("celery")
        run = f"t{uuid.uuid4().hex[:10]}"
        scheme, options = {
            "redis": ("redis", {"global_keyprefix": f"{run}:"}),
            # Without confirmation, a trigger may be in transit when a test counts the triggers.
            "rabbitmq": ("amqp", {"confirm_publish": True}),
        }[broker]
        plan = Plan(
            run=run,
            broker=services.SERVICES[broker].url(scheme),
            store=store.settings(),
            journal=str(folder / "journal"),
            queues=queues,
            celery={"broker_transport_options": options},
        )
        with pytest.MonkeyPatch.context() as patch, override_settings(VTRR=plan.vtrr()):
            for name, value in plan.environment().items():
                patch.setenv(name, value)
            with closing(store), closing(Site(plan, folder, store)) as site:
                yield site

    with django_db_blocker.unblock():
        yield start
