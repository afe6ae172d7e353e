"""What a command tells when a store fails half way, or at a look after the act."""

from typing import Any

import pytest
from django.core.management import CommandError, call_command

from tests.aging import age_history
from tests.management.faults import WHY, fail_after, fail_at
from tests.management.manage import call
from tests.management.output import error_of, line_with, numbers
from tests.management.test_queue_commands import bury, expire, put
from vtrr_django import Queue
from vtrr_django.engines.shared.history import History
from vtrr_django.engines.shared.retention import Pruner
from vtrr_django.engines.sql import engine as orm
from vtrr_django.engines.sql.partitions import Partitions


def progress(*arguments):
    """Run a command whose store fails, and return the numbers in its error message."""
    return numbers(line_with(error_of(*arguments), WHY))


@pytest.mark.parametrize(
    ("arguments", "method", "done"),
    [
        (["vtrr_requeue", "--all"], "_requeue", 4),
        (["vtrr_purge", "--no-input"], "_remove", 2),
        (["vtrr_cancel"], "_remove", 2),
    ],
)
def test_the_steps_before_one_that_failed_are_told(
    only_mails, monkeypatch, small_chunks, arguments, method, done
):
    monkeypatch.setattr(orm, "_CHUNK_SIZE", 2)
    requeues = method == "_requeue"
    ids = bury(only_mails, 6) if requeues else put(only_mails, 6)
    fail_at(monkeypatch, orm.SQLEngine, method, 3 if requeues else 2)

    assert progress(*arguments, *(ids if arguments == ["vtrr_cancel"] else ())) == [done]


@pytest.mark.parametrize("command", [["vtrr_prune"], ["vtrr_reclaim", "--prune"]])
def test_what_was_removed_from_the_history_is_told(only_mails, monkeypatch, settings, command):
    bury(only_mails, 2)
    put(only_mails, 3)
    for job in only_mails.mails.lease(3):
        only_mails.mails.ack(job)
    age_history("mails")
    retention = {"FAILED_RETENTION": 0, "COMPLETED_RETENTION": 0}
    settings.VTRR = {"QUEUES": {"mails": retention}}
    prune = History.prune
    monkeypatch.setattr(History, "prune", lambda self, chunk, keeping: prune(self, 2, keeping))
    fail_at(monkeypatch, Pruner, "_delete", 3)  # after two completed jobs and one more

    assert progress(*command) == [3]
    stats = only_mails.mails.stats()
    assert (stats["completed"], stats["failed"]) == (0, 2)


@pytest.mark.parametrize(
    ("command", "verb"),
    [
        (["vtrr_reclaim"], "reclaim_and_dispatch"),
        (["vtrr_reclaim", "--prune"], "prune"),
        (["vtrr_reclaim"], "measure"),
        (["vtrr_prune"], "prune"),
        (["vtrr_stats", "--partitions"], "partitions"),
    ],
)
def test_a_queue_whose_store_is_away_keeps_no_other_from_its_turn(
    shop, monkeypatch, capsys, command, verb
):
    fail_at(monkeypatch, Queue, verb, 1)
    measured: list[str] = []
    if verb != "measure":
        monkeypatch.setattr(Queue, "measure", lambda queue: measured.append(queue.name))

    with pytest.raises(CommandError, match=f"mails.*{WHY}"):
        call_command(*command)

    assert "uploads" in capsys.readouterr().out.splitlines()[-1]
    expected = {"reclaim_and_dispatch": ["uploads"], "prune": ["mails", "uploads"]}.get(verb, [])
    assert measured == (expected if command[0] == "vtrr_reclaim" else [])


def test_each_queue_that_failed_is_told(shop, monkeypatch):
    put(shop, 3)
    expire(shop.mails.lease(3))
    for verb, call_number in (("reclaim_and_dispatch", 2), ("archive", 1)):
        fail_at(monkeypatch, Queue, verb, call_number)

    error = error_of("vtrr_reclaim")
    assert [numbers(line_with(error, name)) for name in ("mails", "uploads")] == [[3], []]
    assert error.count(WHY) == 2


def test_what_is_done_once_is_told(only_mails, monkeypatch):
    put(only_mails)
    for command, told in (("vtrr_pause", "paused"), ("vtrr_resume", "resumed")):
        with monkeypatch.context() as patch:
            fail_at(patch, Partitions, "refresh", 1)
            with pytest.raises(CommandError, match=f"(?i){told}.*{WHY}"):
                call(command, "--partition=acme")
    [found] = only_mails.mails.partitions("acme")
    assert not found.paused


@pytest.mark.parametrize("command", ["vtrr_pause", "vtrr_resume"])
@pytest.mark.parametrize("of", [[], ["--partition=acme"]])
def test_a_look_that_fails_afterwards_undoes_no_news(only_mails, monkeypatch, command, of):
    put(only_mails)
    for look in ("depth", "partitions"):
        fail_after(monkeypatch, Queue, look, 0)

    told = call(command, *of)

    assert "mails" in told
    assert WHY in told


def test_a_share_is_set_though_it_cannot_be_seen(only_mails, monkeypatch):
    put(only_mails)

    def set_and_look(*arguments: Any) -> str:
        with monkeypatch.context() as patch:
            fail_after(patch, Queue, "partitions", 0)
            with pytest.raises(CommandError) as caught:
                call("vtrr_share", "--partition=acme", *arguments)
        return str(caught.value)

    after_change, without_change = set_and_look("--share=3"), set_and_look()
    assert WHY in after_change
    assert WHY in without_change
    assert after_change != without_change, "The error must mention that the share was set."
    assert [one.share for one in only_mails.mails.partitions("acme")] == [3]
