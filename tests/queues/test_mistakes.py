"""Warnings and errors for common mistakes when enqueuing. Unexpected warnings fail a test."""

import io
from functools import partial
from pathlib import Path

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import User
from django.core.exceptions import SynchronousOnlyOperation
from django.core.files.uploadedfile import SimpleUploadedFile
from django.test import RequestFactory

from tests import services
from tests.backend import tasks as django_tasks
from tests.errors import invalid
from tests.races.roles import Note
from vtrr_django import ValidationError
from vtrr_django.backend import fair_task
from vtrr_django.middleware import tenant_middleware
from vtrr_django.testing import assert_enqueued

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def queue(make_queue):
    return make_queue()


@pytest.fixture
def bill(queue):
    @queue.task
    def bill(self, id=None, *rest, priority=5): ...

    return bill


@pytest.fixture
def save(queue):
    return queue.task(name="save")(lambda self, **fields: None)


RECORD = {"id": 12, "name": "box", "weight": 30}


def test_a_record_with_the_names_of_options_is_refused(queue, save):
    assert_absent = partial(assert_enqueued, save, times=0)
    for enqueue in (save.enqueue, async_to_sync(save.aenqueue), assert_absent):
        message = problem("id", enqueue, **RECORD, partition_key="a")
        assert "could take id, weight." in message
        assert 'enqueue(kwargs={"id": ...})' in message
        assert "using(id=...).enqueue(...)" in problem("id", enqueue, id=12)
    message = problem("id", save.enqueue, id=12, partition_key="a")
    assert "using(id=..., partition_key=...).enqueue(...)" in message
    problem("on_commit", async_to_sync(save.aenqueue), on_commit=False, partition_key="a")
    assert queue.depth().ready == 0


def test_both_spellings_keep_the_whole_record(queue, save):
    save.enqueue(kwargs=RECORD, partition_key="a", weight=2)
    save.using(partition_key="a", weight=3).enqueue(**RECORD)
    save.enqueue(name="box", partition_key="a")
    found = [(job.kwargs, job.weight) for job in queue.lease(5)]
    assert found == [(RECORD, 2), (RECORD, 3), ({"name": "box"}, 1)]


def test_an_option_that_is_also_a_parameter_is_refused(queue, bill):
    problem("id", bill.enqueue, id=None, partition_key="a")
    problem("priority", bill.enqueue, 1, 2, 3, priority=0, partition_key="a")
    named = queue.task(lambda self, partition_key=None: None)
    problem("partition_key", named.enqueue, partition_key="a")
    problem("partition_key", async_to_sync(named.aenqueue), partition_key="a")


def test_an_option_is_accepted_if_the_parameter_has_a_value(queue, bill):
    bill.enqueue(partition_key="a")
    bill.enqueue(7, id="a", partition_key="a")
    bill.enqueue(id="b", kwargs={"id": None, "priority": "high"}, partition_key="a")
    assert queue.depth().ready == 3
    assert queue.find("b").kwargs == {"id": None, "priority": "high"}


def test_a_record_is_not_taken_for_an_item(queue, bill, save):
    for task in (bill, save):
        using = task.using(partition_key="a")
        for call in (
            partial(task.queue, "a"),
            partial(async_to_sync(task.aqueue), "a"),
            using.queue,
            async_to_sync(using.aqueue),
        ):
            assert '{"kwargs": {"id": ...}}' in problem("tasks[1].id", call, [{}, {"id": 12}])
    assert save.queue("a", [{"id": "job", "kwargs": {}}]) == ["job"]
    assert queue.depth().ready == 1


def test_a_task_that_declares_no_parameter_takes_options_without_other_keywords(queue):
    forward = queue.task(lambda self, *args, **kwargs: None)
    assert forward.enqueue(1, id="job", partition_key="a") == "job"
    problem("id", forward.enqueue, **RECORD, partition_key="a")


def test_a_required_parameter_that_is_shadowed_is_an_error(queue):
    with pytest.raises(ValidationError, match=r'kwargs=\{"weight": \.\.\.\}'):
        queue.task(lambda self, weight: None).enqueue(weight=7, partition_key="a")


def test_celerys_methods_point_to_enqueue(bill):
    for name in ("delay", "apply_async", "delay_on_commit"):
        with pytest.raises(AttributeError, match=r"\.enqueue\(.*delay="):
            getattr(bill, name)
    assert not hasattr(bill, "other")


@pytest.mark.parametrize(("theirs", "ours"), [("countdown", "delay="), ("eta", "scheduled_at=")])
def test_celerys_options_point_to_ours(bill, theirs, ours):
    with pytest.raises(TypeError, match=f"partition_key.*{ours}"):
        bill.enqueue(**{theirs: 60})
    with pytest.raises(ValidationError, match=ours):
        bill.enqueue(partition_key="a", **{theirs: 60})
    with pytest.raises(ValidationError, match=ours):
        bill.queue("a", [{theirs: 60}])


def test_a_task_can_have_a_parameter_named_countdown(queue):
    launch = queue.task(lambda self, rocket, countdown: None)
    launch.enqueue("Ariane", countdown=10, partition_key="a")
    assert queue.lease()[0].kwargs == {"countdown": 10}
    with pytest.raises(ValidationError, match="rocket") as caught:
        launch.enqueue(countdown=10, partition_key="a")
    assert "Celery" not in str(caught.value)


@pytest.fixture
def task(queue):
    return queue.task(name="upload")(lambda self, filename: None)


def problem(path, call, /, *args, **kwargs):
    with invalid(path) as caught:
        call(*args, **kwargs)
    return caught.value.problem


@pytest.mark.parametrize(
    ("option", "advice"),
    [
        ("rate_limit", "a queue with a RATE or PARTITION_RATE."),
        ("queue", '@get_queue("name").task.'),
        ("timeout", "Did you mean 'soft_time_limit' or 'time_limit'?"),
        ("max_retires", "Did you mean 'max_retries'?"),
        ("ignore_result", "Results are ignored unless you set store_result=True."),
        ("priority", "Pass priority when you enqueue a job."),
        ("size_limit", "lock_limit, ordered."),  # The list of options, and no suggestion.
    ],
)
def test_unknown_task_options(queue, option, advice):
    with pytest.raises(TypeError) as caught:
        queue.task(**{option: 4})
    assert str(caught.value).endswith(advice)


def test_unknown_options_elsewhere(task):
    with pytest.raises(TypeError, match=r"Did you mean 'queue_name'\?$"):
        fair_task(queue="ocr")
    with pytest.raises(TypeError, match=r"Did you mean 'partition_key'\?$"):
        task.using(tenant="acme")
    assert problem("tasks[0].task_id", task.queue, "a", [{"task_id": 1}]).endswith("mean 'id'?")


def test_only_the_first_unknown_keys_get_a_suggestion(task):
    item = {f"kwargs{letter}": {} for letter in "abcdefgh"}
    assert problem("tasks[0].kwargsa", task.queue, "a", [item]).count("Did you mean") == 3


@pytest.mark.parametrize(
    ("args", "kwargs", "ending"),
    [
        ([], {"file_name": "a"}, "keyword argument 'file_name'. Did you mean 'filename'?"),
        ([], {"path": "a"}, "keyword argument 'path'."),
        (["a"], {"priorty": 1}, "Did you mean 'priority'?"),
        ([], {}, "argument: 'filename'."),
        (["a", "b"], {}, "too many positional arguments."),
    ],
)
def test_wrong_arguments(task, args, kwargs, ending):
    assert problem("args", task.enqueue, *args, partition_key="a", **kwargs).endswith(ending)


def test_a_tenant_passed_to_queue_after_using(task):
    urgent, items = task.using(priority=1), [{"args": ["a.pdf"]}]
    for call in (urgent.queue, async_to_sync(urgent.aqueue)):
        with pytest.raises(TypeError, match=r"using\(partition_key="):
            call("acme", items)
        with pytest.raises(TypeError, match=r"using\(partition_key="):
            call(partition_key="acme", tasks=items)
    assert len(urgent.using(partition_key="acme").queue(items)) == 1


def test_queue_used_for_one_job(task):
    assert "None" not in problem("tasks", task.queue, "a.pdf")
    for path, call in [
        ("tasks", partial(task.queue, "a.pdf")),
        ("tasks", partial(async_to_sync(task.aqueue), 7)),
        ("tasks", partial(task.using(partition_key="a").queue, "a.pdf")),
        ("tasks[0]", partial(task.queue, "acme", ["a.pdf"])),
    ]:
        assert "call enqueue()" in problem(path, call)


def test_enqueuing_in_async_code(queue, task, settings):
    settings.TASKS = {"default": {"BACKEND": "vtrr_django.backend.FairBackend", "QUEUES": []}}
    settings.VTRR = settings.VTRR | {"REQUEST_TENANT": lambda request: User.objects.count()}
    for call in (
        partial(task.enqueue, "a.pdf", partition_key="a"),
        partial(task.enqueue, "a.pdf"),
        partial(queue.publish, Note(), partition_key="a"),
        partial(django_tasks.echo.using(queue_name=queue.name, partition_key="a").enqueue, 1, 2),
    ):

        async def view(request, call=call):
            call()

        with pytest.raises(SynchronousOnlyOperation, match=r"async context.* await aenqueue\(\)"):
            async_to_sync(tenant_middleware(view))(RequestFactory().get("/"))


@pytest.mark.parametrize(
    ("make", "advice"),
    [
        (lambda: Path("a.pdf"), "str(path)"),
        (lambda: SimpleUploadedFile("a.pdf", b"%PDF"), "default_storage.save()"),
        (io.BytesIO, "default_storage.save()"),
        (User.objects.all, 'values_list("pk", flat=True)'),
        (object, "Pass a str, int"),
    ],
)
def test_values_that_cannot_be_stored(task, make, advice, django_assert_num_queries):
    with django_assert_num_queries(0):
        assert advice in problem("args[0]", task.enqueue, make(), partition_key="a")


@pytest.mark.documents
@pytest.mark.extended
def test_a_pydantic_model(task):
    model = services.need_package("pydantic").create_model("Upload", path=(Path, ...))(path="a")
    assert 'model_dump(mode="json")' in problem("args[0]", task.enqueue, model, partition_key="a")
    task.enqueue(model.model_dump(mode="json"), partition_key="a")
