"""Two functions can't share a task's name, however they were made. A module can be reloaded."""

import code
import importlib
import sys
import unittest
from functools import wraps
from textwrap import dedent

import pytest

from tests.backend import tasks as django_tasks
from tests.races.roles import Note
from vtrr_django import RetryPolicy, ValidationError

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def queue(make_queue):
    return make_queue()


def logged(function):
    def wrapper(self, *args):
        return function(self, *args)

    return wrapper


def send_invoice(self, number): ...


def close_account(self, number): ...


class Sender:
    def send(self, task): ...


def with_closure(value):
    return lambda self: value


def with_default(value):
    return lambda self, value=value: value


def with_attribute(value):
    def run(self): ...

    run.value = value
    return run


def with_exec(value):
    names = {}
    exec(f"def run(self): return {value}", names)  # noqa: S102
    return names["run"]


def with_wraps(value):
    return wraps(send_invoice)(lambda self, number: value)


def test_a_decorator_without_wraps(queue):
    first = queue.task(logged(send_invoice))
    with pytest.raises(ValueError, match=r"already registered.*functools\.wraps"):
        queue.task(logged(close_account))
    assert queue.resolve(first.name) is first


@pytest.mark.parametrize(
    "make",
    [
        with_closure,
        with_default,
        with_attribute,
        with_exec,
        with_wraps,
        lambda value: Sender().send,
    ],
)
def test_functions_from_one_factory(queue, make):
    queue.task(make(1))
    with pytest.raises(ValueError, match="already registered"):
        queue.task(make(2))


def test_handlers_from_one_factory(queue):
    def make(value):
        def handle(message: Note):
            return value

        return handle

    queue.handler(make(1))
    with pytest.raises(ValueError, match="already registered"):
        queue.handler(make(2))


def test_schedules_whose_tenants_come_from_one_factory(queue):
    def declare(plan):
        queue.schedule("bill", task, args=[1], every=60, tenants=lambda: [plan])

    task = queue.task(send_invoice)
    declare("gold")
    declare("gold")
    with pytest.raises(ValidationError, match="already has a schedule"):
        declare("free")


def test_the_same_function_can_be_registered_again(queue):
    def counted(function):
        def wrapper(self):
            return wrapper, function

        return wrapper

    sender = Sender()
    for _ in range(2):  # AppConfig.ready() can run twice.
        functions = [send_invoice, logged(send_invoice), counted(send_invoice), sender.send]
        tasks = list(map(queue.task, functions))
    assert list(queue.runnables.values()) == tasks


def test_the_same_function_with_other_options_is_refused(queue):
    def notify(message: Note): ...

    task = queue.task(send_invoice, max_retries=0)
    queue.handler(notify, policy=RetryPolicy(max_retries=0))
    for register in (
        lambda: queue.task(send_invoice),
        lambda: queue.task(send_invoice, name="other", aliases=[task.name]),
        lambda: queue.handler(notify),
    ):
        with pytest.raises(ValueError, match="options differ"):
            register()
    assert queue.resolve(task.name) is task
    assert queue.task(send_invoice, max_retries=0) is queue.resolve(task.name)
    assert queue.task(send_invoice, name="other").max_retries == 3


def test_each_test_can_declare_its_own_function(queue):
    class Case(unittest.TestCase):
        def test(self):
            queue.task(lambda _: self, name="local")

    cases = [Case("test"), Case("test")]
    assert [case.run().errors for case in cases] == [[], []]
    assert queue.resolve("local")() is cases[1]


def test_a_task_can_be_defined_again_in_a_shell(queue):
    def run(statement):
        shell.runcode(shell.compile(f"{statement}\n", "<console>", "exec"))

    shell = code.InteractiveInterpreter({**globals(), "__name__": "__main__", "queue": queue})
    del shell.locals["__file__"]
    errors = []
    shell.showtraceback = lambda: errors.append(type(sys.exception()))
    for value in (1, 2):
        run(f"@queue.task(name='answer')\ndef answer(self): return {value}")
        assert (errors, queue.resolve("answer")()) == ([], value)

    run("@queue.task(name='answer')\ndef other(self): ...")
    for value in (1, 2):
        run(f"queue.task(with_wraps({value}))")
    for name in ("first", "second"):
        run(f"@queue.task\n@logged\ndef {name}(self): ...")
    assert (errors, queue.resolve("answer")()) == ([ValueError] * 3, 2)


@pytest.fixture
def load(queue, tmp_path, monkeypatch):
    """A function that writes a module, and imports or reloads it."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    names = set()

    def load(name, source):
        header = f"from {__name__} import *\nfrom vtrr_django import get_queue\n"
        header += f"queue = get_queue({queue.name!r})\n"
        (tmp_path / f"{name}.py").write_text(header + dedent(source))
        importlib.invalidate_caches()
        names.add(name)
        module = sys.modules.get(name)
        return importlib.reload(module) if module else importlib.import_module(name)

    yield load
    for name in names:
        sys.modules.pop(name, None)


def test_a_module_can_be_edited_and_reloaded(queue, load):
    for value in (1, 2):
        source = "\n" * value + f"task = queue.task(logged(lambda self: {value}))"
        name = load("billing_tasks", source).task.name
        assert queue.resolve(name)() == value
    with pytest.raises(ValueError, match="already registered"):
        load("billing_tasks", f"{source}\nqueue.task(logged(close_account))")
    with pytest.raises(ValueError, match="already registered"):
        load("account_tasks", "queue.task(logged(close_account))")


def test_a_reload_can_change_the_options_of_an_imported_function(queue, load):
    for limit in (1, 2):
        name = load(
            "billing_tasks", f"task = queue.task(send_invoice, max_retries={limit})"
        ).task.name
        assert queue.resolve(name).max_retries == limit


def test_django_tasks_with_one_path(queue, load, settings):
    settings.TASKS = {"default": django_tasks.FAIR | {"QUEUES": []}}
    source = """
        task = django_tasks.task(queue_name=queue.name)

        def send(): ...

        plain = task(send)
        wrapped = task(wraps(send)(lambda: None))
    """
    before_reload = load("mail_tasks", source).plain
    module = load("mail_tasks", source)
    with pytest.raises(django_tasks.framework.InvalidTask, match="Two different functions"):
        module.wrapped.enqueue()
    module.plain.enqueue()
    before_reload.enqueue()
    assert queue.depth().ready == 2
