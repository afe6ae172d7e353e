"""Fixtures for projects that use make_fair()."""

import uuid
from contextlib import closing, contextmanager

import pytest
from django.test import override_settings

from tests import services
from tests.contract.stores import STORES
from tests.contrib.celery.fair.project.plan import Plan
from tests.contrib.celery.fair.site import Site
from tests.contrib.celery.project import celery_app
from vtrr_django import tenant
from vtrr_django.contrib.celery.fair import threads

pytestmark = [pytest.mark.oldest_celery]

# Collecting a module that imports a @shared_task finalizes the current app, which is this one.
# Unless it is closed, the tasks of unrelated tests are then registered on it.
celery_app.close()


def broker_settings(broker, run, folder):
    """Each broker has another result backend. Only the Redis one supports chords natively."""
    if broker == "memory":
        return {"broker_url": "memory://", "result_backend": "cache+memory://"}
    if broker == "rabbitmq":
        (folder / "results").mkdir()
        return {
            "broker_url": services.SERVICES[broker].url("amqp"),
            "broker_transport_options": {"confirm_publish": True},
            "result_backend": f"file://{folder}/results",
        }
    url, options = services.SERVICES[broker].url("redis"), {"global_keyprefix": f"{run}:"}
    return {
        "broker_url": url,
        "broker_transport_options": options,
        "result_backend": url,
        "result_backend_transport_options": options,
    }


@pytest.fixture(scope="module")
def open_site(django_db_setup, django_db_blocker, tmp_path_factory):
    """A context manager that yields a Site. Uppercase arguments are settings of its queues."""

    @contextmanager
    def start(
        store_name="sqlite", broker="memory", *, vtrr=None, celery=None, transport=None, **config
    ):
        for name in {store_name, broker} - {"sqlite", "memory"}:
            services.need(name)
        store, folder = STORES[store_name](), tmp_path_factory.mktemp("fair")
        run = f"t{uuid.uuid4().hex[:10]}"
        place = {"ENGINE": "redis"} if "URL" in config else store.settings()
        servers = broker_settings(broker, run, folder)
        if transport:
            servers["broker_transport_options"] = servers["broker_transport_options"] | transport
        plan = Plan(
            run=run,
            journal=str(folder / "journal"),
            store={**place, "LEASE_SECONDS": 600, **config},
            vtrr=vtrr or {},
            celery={**servers, **(celery or {})},
        )
        with pytest.MonkeyPatch.context() as patch, override_settings(VTRR=plan.vtrr_settings()):
            for name, value in plan.environment().items():
                patch.setenv(name, value)
            with closing(Site(plan, folder, store)) as site:
                yield site

    with django_db_blocker.unblock():
        yield start
        # Other modules must not inherit the threads that store messages, or their connections.
        while threads._process.idle:
            caller = threads._process.idle.pop()
            caller.stop()
            caller.join()


@pytest.fixture
def site(open_site):
    """A site without a worker."""
    with open_site() as site:
        yield site


@pytest.fixture(autouse=True)
def key():
    """The current tenant. Each test has its own, so tests can share a worker."""
    with tenant(key := uuid.uuid4().hex[:8]):
        yield key
