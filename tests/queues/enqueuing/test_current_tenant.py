"""``tenant()``, its middleware and ``TENANT_SCOPE``."""

import threading
from contextlib import contextmanager, suppress

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import User
from django.core.checks import run_checks
from django.core.exceptions import ImproperlyConfigured
from django.test import RequestFactory

from tests.errors import invalid
from tests.races.roles import Note
from tests.races.waiting import WAIT_TIMEOUT, until
from vtrr_django import current_tenant, tenant
from vtrr_django.client import Liteworks
from vtrr_django.middleware import tenant_middleware
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def queue(make_queue):
    return make_queue(RETRY={"max_retries": 1, "base_delay": 0})


@pytest.fixture
def scope(queue, settings):
    """Set a ``TENANT_SCOPE``, and return what happens to it."""
    events = []

    @contextmanager
    def tenant_scope(key):
        if key == "deleted":
            User.objects.get(username=key)
        if key == "unreachable":
            raise ConnectionError
        events.append(("enter", key))
        try:
            yield
        except BaseException as error:
            events.append(("exit", type(error).__name__))
            raise
        events.append(("exit", None))

    settings.VTRR = settings.VTRR | {"TENANT_SCOPE": tenant_scope}
    return events


def keys(queue, *ids):
    return [queue.find(job_id).partition_key for job_id in ids]


def test_only_messages_can_be_enqueued_without_a_tenant(queue):
    task = queue.task(lambda self: None)
    with tenant(42):
        [default] = Liteworks(queue=queue.name).publish_many([Note()])
        explicit = queue.publish(Note(), partition_key="")
    assert keys(queue, default, explicit, queue.publish(Note())) == ["42", "", ""]
    with pytest.raises(TypeError, match="partition_key"):
        task.enqueue()


def test_blocks_nest_and_validate_their_key(store):
    with tenant("a"):
        with suppress(KeyError), tenant(None):
            assert current_tenant() is None
            raise KeyError
        assert current_tenant() == "a"
    assert current_tenant() is None
    with invalid("tenant"), tenant(1.5):
        pass


@pytest.mark.parametrize("has_scope", [False, True])
def test_a_job_passes_its_tenant_on(queue, request, has_scope):
    if has_scope:
        request.getfixturevalue("scope")
    children = []

    @queue.task
    def parent(self, spawn):
        if spawn:
            children.extend([parent.enqueue(False), queue.publish(Note())])
            children.extend(queue.publish_many([Note(), (Note(), {"partition_key": ""})]))

    parent.enqueue(True, partition_key="acme")
    with tenant("the test's"):
        run_jobs(queue)
        assert current_tenant() == "the test's"
    assert keys(queue, *children) == ["acme", "acme", "acme", ""]


def test_a_handler_without_a_tenant_publishes_without_one(queue):
    children = []

    @queue.handler
    def forward(note: Note):
        if not children:
            children.append(queue.publish(Note()))

    queue.publish(Note())
    with tenant("the test's"):
        run_jobs(queue)
    assert keys(queue, *children) == [""]


@pytest.mark.extended
def test_the_scope_surrounds_each_job_that_has_a_tenant(queue, scope):
    @queue.task(soft_time_limit=0.3, max_retries=0)
    def work(self, slow=False):
        scope.append(("run", current_tenant()))
        until(lambda: not slow, "the soft limit")

    work.enqueue(partition_key="a")
    queue.put_all([{"task": work.name}])
    work.enqueue(slow=True, partition_key="b")
    queue.worker().run_burst()
    assert scope == [
        *(("enter", "a"), ("run", "a"), ("exit", None)),
        ("run", None),
        *(("enter", "b"), ("run", "b"), ("exit", "SoftTimeLimitExceeded")),
    ]


def test_the_scope_is_left_when_a_job_returns_after_its_hard_limit(queue, scope):
    go = threading.Event()
    queue.task(time_limit=0.05)(lambda self: go.wait(WAIT_TIMEOUT)).enqueue(partition_key="a")
    assert queue.worker().run_burst().stuck == 1
    go.set()
    until(lambda: scope == [("enter", "a"), ("exit", None)], "the scope to be left")


def test_a_deleted_tenant_fails_its_job_but_other_errors_are_retried(queue, scope):
    task = queue.task(lambda self: scope.append("ran"))
    ids = [task.enqueue(partition_key=key) for key in ("deleted", "unreachable")]
    run_jobs(queue)
    deleted, unreachable = map(queue.find, ids)
    assert deleted.reason.startswith("Tenant 'deleted' does not exist.")
    assert (deleted.delivery_count, unreachable.delivery_count, scope) == (0, 1, [])


@pytest.mark.parametrize("broken", [lambda key: suppress(ZeroDivisionError), lambda key: key])
def test_a_broken_scope_fails_the_job_and_is_named(queue, settings, broken):
    settings.VTRR = settings.VTRR | {"TENANT_SCOPE": broken}
    job_id = queue.task(lambda self: 1 / 0).enqueue(partition_key="a")
    run_jobs(queue)
    assert "TENANT_SCOPE" in queue.find(job_id).reason


def test_the_middleware_reads_the_tenant_when_a_job_is_enqueued(queue, settings):
    with pytest.raises(ImproperlyConfigured, match="REQUEST_TENANT"):
        tenant_middleware(lambda request: None)
    user, task = User.objects.create_user("ann"), queue.task(lambda self: None)
    get_key = {"REQUEST_TENANT": lambda request: User.objects.get(username=request.name).pk}
    settings.VTRR = settings.VTRR | get_key
    assert [message.id for message in run_checks(tags=["vtrr"])] == ["vtrr.W009"]
    settings.MIDDLEWARE = ["vtrr_django.middleware.tenant_middleware"]
    assert run_checks(tags=["vtrr"]) == []

    def view(request):
        request.name = "ann"
        return task.enqueue()

    async def async_view(request):
        request.name = "ann"
        return await task.aenqueue()

    handlers = tenant_middleware(view), async_to_sync(tenant_middleware(async_view))
    ids = [handler(RequestFactory().get("/")) for handler in handlers]
    assert (keys(queue, *ids), current_tenant()) == ([str(user.pk)] * 2, None)
