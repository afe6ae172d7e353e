"""The ``vtrr_erase`` command."""

import builtins

import pytest
from django.core.management import CommandError

from tests.contract.jobs import put
from tests.management.manage import call
from tests.management.output import line_with, numbers
from vtrr_django import StoreUnavailable


@pytest.fixture
def queues(shop):
    put(shop.mails.engine, "acme", "acme")
    put(shop.uploads.engine, "acme", "")
    return shop.mails, shop.uploads


def ready(queues):
    return [queue.depth().ready for queue in queues]


def test_all_queues_are_erased_after_a_confirmation(queues, monkeypatch):
    monkeypatch.setattr(builtins, "input", lambda prompt: "no")
    with pytest.raises(CommandError):
        call("vtrr_erase", "--partition=acme")
    assert ready(queues) == [2, 2]

    monkeypatch.setattr(builtins, "input", lambda prompt: "yes")
    question, *results = call("vtrr_erase", "--partition=acme").splitlines()

    assert all(word in question for word in ("acme", "mails", "uploads"))
    assert list(map(numbers, results)) == [[2, 0, 0], [1, 0, 0]]
    assert ready(queues) == [0, 1]


def test_one_queue(queues, capsys):
    call("vtrr_erase", "--partition=acme", "--queue=uploads", "--noinput")
    assert ready(queues) == [2, 1]
    assert "queue mails" in line_with(capsys.readouterr().err, "still has jobs")


@pytest.mark.parametrize("argument", ["--partition=", "--queue=", "--wait=-1"])
def test_invalid_arguments_erase_nothing(queues, argument):
    with pytest.raises(CommandError):
        call("vtrr_erase", "--partition=acme", argument, "--noinput")
    assert ready(queues) == [2, 2]


def test_a_key_that_no_queue_knows_gets_a_warning(queues, capsys):
    put(queues[1].engine, "globex")
    call("vtrr_erase", "--partition=globex", "--noinput")
    assert capsys.readouterr().err == ""
    call("vtrr_erase", "--partition=Acme", "--noinput")
    assert "'acme'" in capsys.readouterr().err


@pytest.mark.extended
def test_running_jobs_are_listed_or_awaited(queues, monkeypatch, capsys):
    mails = queues[0]
    [job] = mails.lease(1)
    with pytest.raises(CommandError, match="--wait"):
        call("vtrr_erase", "--partition=acme", "--noinput")
    assert "mails" in line_with(capsys.readouterr().err, job.id)
    assert ready(queues) == [0, 1]

    polls = iter([lambda: None, lambda: mails.ack(job)])
    monkeypatch.setattr(
        "vtrr_django.management.commands.vtrr_erase.sleep", lambda seconds: next(polls)()
    )
    out = call("vtrr_erase", "--partition=acme", "--noinput", "--wait=30")
    assert [numbers(line) for line in out.splitlines() if "mails" in line] == [[0, 0, 0], [0, 1, 0]]


def test_an_unavailable_queue_does_not_stop_the_others(queues, monkeypatch):
    def fail(key):
        raise StoreUnavailable("simulated outage")

    monkeypatch.setattr(queues[0].engine, "pause", fail)
    with pytest.raises(CommandError, match="mails"):
        call("vtrr_erase", "--partition=acme", "--noinput")
    assert ready(queues) == [2, 1]
