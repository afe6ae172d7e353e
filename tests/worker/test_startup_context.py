"""What jobs inherit from the context in which the project started, and what they don't."""

import decimal
from contextvars import Context, ContextVar
from types import SimpleNamespace

import pytest
from asgiref.local import Local
from django.core.cache import caches
from django.urls import get_script_prefix, set_script_prefix

from tests.worker.fakes import MemorySource, burst
from vtrr_django import current_tenant, tenant
from vtrr_django.domain.context import startup
from vtrr_django.domain.context.isolation import own_context
from vtrr_django.domain.context.propagation import check_propagators

variable, local = ContextVar("variable"), Local()


@pytest.fixture
def start(monkeypatch):
    """Call a function as a project's startup code."""
    monkeypatch.setattr(startup, "_values", {})
    monkeypatch.setattr(startup, "_decimals", None)
    return lambda function: Context().run(lambda: (function(), startup.record()))


def run_twice(function):
    source, seen = MemorySource(), []
    source.task(lambda context: seen.append(function()))
    source.put()
    source.put()
    assert burst(source).succeeded == 2
    return seen


def test_each_job_starts_with_the_script_prefix(start):
    start(lambda: set_script_prefix("/docs"))
    seen = run_twice(lambda: (get_script_prefix(), set_script_prefix("/other")))
    assert seen == [("/docs/", None)] * 2


def test_each_job_gets_its_own_copy_of_a_mutable_value(start):
    def set_up():
        variable.set(SimpleNamespace(users=[]))
        local.tags = {"users": []}

    def change():
        variable.get().users.append("ann")
        local.tags["users"].append("ann")
        return variable.get().users, local.tags["users"]

    start(set_up)
    assert run_twice(change) == [(["ann"], ["ann"])] * 2


class Client:
    def __del__(self): ...


class Uncopyable:
    def __copy__(self):
        raise TypeError


@pytest.mark.parametrize("value", [Client(), Uncopyable(), object(), Client, pytest, run_twice])
def test_a_value_that_cannot_be_copied_is_shared(start, value):
    start(lambda: variable.set(value))
    assert all(seen is value for seen in run_twice(variable.get))


def test_caches_and_the_tenant_are_not_inherited(start):
    used = []

    def set_up():
        used.append(caches["default"])
        used[0].marker = True
        with tenant("acme"):
            startup.record()

    Context().run(set_up)
    context = Context().run(own_context)
    assert not hasattr(context.run(caches.__getitem__, "default"), "marker")
    assert context.run(current_tenant) == Context().run(current_tenant)


def test_a_job_without_a_propagated_value_has_the_one_from_startup(start):
    start(lambda: variable.set("startup"))
    (propagator,) = check_propagators([variable], "CONTEXT")
    context = Context()
    context.run(variable.set, "caller")
    context.run(propagator.restore, None)
    assert context[variable] == "startup"


@pytest.mark.usefixtures("start")
def test_a_script_sets_the_decimal_context_before_it_starts_a_worker():
    with decimal.localcontext(prec=5):
        assert run_twice(lambda: decimal.getcontext().prec) == [5, 5]
