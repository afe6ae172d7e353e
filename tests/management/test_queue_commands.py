"""The commands that look at queues and steer them."""

from __future__ import annotations

import builtins
import json
from typing import Any
from unittest.mock import Mock

import pytest
from django.core.management import CommandError, call_command
from django.db import connections
from django.test import override_settings

from tests.aging import age_history
from tests.management.conftest import Shop
from tests.management.manage import call
from tests.management.output import line_with, numbers
from vtrr_django import Queue
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models import CompletedJob, FailedJob, Job


def put(shop: Shop, number: int = 1, partition: str = "acme", **fields: Any) -> list[str]:
    return shop.send.queue(partition_key=partition, tasks=[fields] * number)


def bury(shop: Shop, number: int, reason: str = "broken") -> list[str]:
    """Make dead letters."""
    ids = put(shop, number)
    for job in shop.mails.lease(number):
        shop.mails.fail(job, reason)
    return ids


def expire(jobs: list[Any]) -> None:
    """Let leases have run out an hour ago."""
    for row in Job.objects.filter(id__in=[job.id for job in jobs]):
        Job.objects.filter(pk=row.pk).update(lease_expires_at=1)


def counts(queue: Queue, *keys: str) -> list[int]:
    stats = queue.stats()
    return [stats[key] for key in keys]


# -- which queue -------------------------------------------------------------------------

ONE_QUEUE = [
    ("vtrr_pause",),
    ("vtrr_resume",),
    ("vtrr_share", "--partition=acme"),
    ("vtrr_requeue", "--all"),
    ("vtrr_cancel", "some-id"),
    ("vtrr_purge", "--no-input"),
]
ANY_QUEUES = [("vtrr_stats",), ("vtrr_reclaim",), ("vtrr_prune",)]


@pytest.mark.parametrize("command", ONE_QUEUE, ids=lambda command: command[0])
def test_a_queue_must_be_named_where_several_are_declared(shop, command):
    with pytest.raises(CommandError, match=r"--queue.*mails.*uploads"):
        call(*command)


@pytest.mark.parametrize("command", [*ONE_QUEUE, *ANY_QUEUES], ids=lambda command: command[0])
def test_an_unknown_queue_is_refused_with_the_nearest_name(shop, command):
    with pytest.raises(CommandError, match=r"uplods.*uploads"):
        call(*command, "--queue=uplods")


@pytest.mark.parametrize("command", ["vtrr_pause", "vtrr_resume", "vtrr_purge", "vtrr_share"])
def test_a_partition_key_that_cannot_be_is_refused(shop, command):
    more = {"interactive": False} if command == "vtrr_purge" else {}
    with pytest.raises(CommandError, match="--tenant"):
        call(command, queue="mails", partition="x" * 256, **more)


def test_quiet(only_mails):
    assert call("vtrr_pause", verbosity=0) == ""
    assert only_mails.mails.stats()["paused"]


# -- stats -------------------------------------------------------------------------------


def test_stats_prints_a_table_with_a_line_for_each_queue(shop):
    put(shop, 1003)
    put(shop, 1, "other", delay=60)
    shop.mails.lease(3)
    bury(shop, 1)
    shop.uploads.pause()
    heads, mails, uploads = call("vtrr_stats").splitlines()
    assert heads.lower().split()[:3] == ["queue", "ready", "scheduled"]
    assert mails.split()[:6] == ["mails", "1,000", "1", "3", "1", "0"]
    assert uploads.split() == ["uploads", "0", "0", "0", "0", "0", "0", "-", "paused"]
    column = slice(
        heads.lower().index("scheduled"), heads.lower().index("scheduled") + len("scheduled")
    )
    assert mails[column] == "1".rjust(len("scheduled")), "numbers are aligned to the right"


def test_stats_of_one_queue(shop):
    assert "uploads" not in call("vtrr_stats", "--queue=mails")
    assert call("vtrr_stats", queue="mails") == call("vtrr_stats", queue=["mails"])


def test_stats_with_partitions(shop):
    put(shop, 3)
    put(shop, 1, "p" * 100)
    shop.mails.set_partition("acme", share=2.5, limit=4)
    shop.mails.pause("acme")
    out = call("vtrr_stats", "--partitions", "--queue", "mails", "uploads")
    acme = next(line for line in out.splitlines() if line.startswith("acme "))
    assert acme.split()[:6] == ["acme", "3", "0", "0", "2.5", "4"]
    assert acme.split()[-1] == "paused"
    assert "ppp...ppp" in out
    assert "p" * 50 not in out
    assert "uploads" in out.splitlines()[-1]


def test_the_partition_of_jobs_without_a_key_can_be_seen_and_typed(shop):
    shop.mails.pause("")
    assert '\n""  ' in call("vtrr_stats", "--partitions", "--queue=mails")


@pytest.fixture
def half_away(shop, monkeypatch):
    """The store of uploads' history does not answer."""

    def away() -> None:
        raise StoreUnavailable("database 'history' did not answer: it is away")

    put(shop, 2)
    shop.uploads.pause()
    monkeypatch.setattr(shop.uploads.engine, "stats", away)
    return shop


def test_a_store_that_is_away_hides_no_other(half_away, capsys):
    with pytest.raises(CommandError, match=r"uploads.*it is away"):
        call_command("vtrr_stats", "--partitions")
    out = capsys.readouterr().out
    _, mails, uploads = out.split("\n\n")[0].splitlines()
    assert mails.split()[:4] == ["mails", "2", "0", "0"]
    assert uploads.split()[:6] == ["uploads", "0", "0", "0", "-", "-"]
    assert "paused" in uploads
    assert "acme" in out


def test_a_queue_of_which_nothing_can_be_told(half_away, monkeypatch, capsys):
    monkeypatch.setattr(half_away.uploads.engine, "depth", half_away.uploads.engine.stats)
    with pytest.raises(CommandError, match="uploads"):
        call_command("vtrr_stats", "--json", "--partitions")
    mails, uploads = json.loads(capsys.readouterr().out)
    assert mails["ready"] == 2
    assert "error" not in mails
    assert uploads == {
        "queue": "uploads",
        "state": "unavailable",
        "rate": None,
        "error": "database 'history' did not answer: it is away",
    }
    with pytest.raises(CommandError, match="it is away"):
        call_command("vtrr_stats", "--queue=uploads")


def test_stats_as_json(shop):
    put(shop, 2)
    mails, uploads = json.loads(call("vtrr_stats", "--json", "--partitions"))
    assert (mails["queue"], mails["ready"], uploads["ready"]) == ("mails", 2, 0)
    assert mails["oldest_ready_at"].endswith("Z")
    (acme,) = mails["partitions"]
    assert (acme["partition_key"], acme["ready"], acme["limit"]) == ("acme", 2, 7)
    assert uploads["partitions"] == []
    assert "partitions" not in json.loads(call("vtrr_stats", "--json"))[0]


def test_watching_goes_on_until_ctrl_c(shop, monkeypatch):
    naps: list[float] = []

    def sleep(seconds: float) -> None:
        naps.append(seconds)
        if len(naps) == 3:
            raise KeyboardInterrupt
        put(shop)

    monkeypatch.setattr("time.sleep", sleep)
    out = call("vtrr_stats", "--watch", "--queue=mails")
    assert naps == [2.0] * 3
    seen = [line.split()[1] for line in out.splitlines() if line.startswith("mails")]
    assert seen == ["0", "1", "2"]
    assert "\x1b" not in out, "not to a file"


@pytest.mark.service("postgres")
@pytest.mark.django_db(transaction=True, databases=["default", "postgres"])
def test_watching_survives_a_connection_that_breaks(settings, monkeypatch):
    settings.VTRR = {"QUEUES": {"mails": {"DATABASE": "postgres"}}}
    naps: list[float] = []

    def sleep(seconds: float) -> None:
        naps.append(seconds)
        if len(naps) == 2:
            raise KeyboardInterrupt
        connections["postgres"].connection.close()

    monkeypatch.setattr("time.sleep", sleep)
    assert call("vtrr_stats", "--watch=0.1").count("mails") == 2


@pytest.mark.parametrize("seconds", ["0", "-1", "nan", "1e9"])
def test_watching_needs_a_time(shop, seconds):
    with pytest.raises(CommandError, match="--watch"):
        call("vtrr_stats", f"--watch={seconds}")


# -- reclaim, prune ------------------------------------------------------------------------


def test_reclaim_brings_back_every_lease_that_ran_out(shop, monkeypatch):
    shop.mails.set_partition("acme", limit=100)
    put(shop, 5)
    expire(shop.mails.lease(5))
    reclaim = shop.mails.engine.reclaim
    monkeypatch.setattr(shop.mails.engine, "reclaim", lambda deadline: reclaim(2))
    out = call("vtrr_reclaim")
    assert [numbers(line_with(out, name)) for name in ("mails", "uploads")] == [[5], [0]]
    assert counts(shop.mails, "ready", "claimed") == [5, 0]


def test_prune_trims_the_history(shop, settings):
    bury(shop, 3)
    put(shop, 1)
    shop.mails.ack(shop.mails.lease()[0])
    settings.VTRR = {"QUEUES": {"mails": {"FAILED_RETENTION": 1, "COMPLETED_RETENTION": 0}}}
    assert numbers(call("vtrr_prune")) == [0, 0]
    age_history("mails")
    assert numbers(call("vtrr_prune")) == [1, 2]
    assert (CompletedJob.objects.count(), FailedJob.objects.count()) == (0, 1)


def test_reclaim_prunes_when_told(shop, settings):
    bury(shop, 2)
    settings.VTRR = {"QUEUES": {"mails": {"FAILED_RETENTION": 0}}}
    age_history("mails")
    assert numbers(call("vtrr_reclaim")) == [0]
    assert FailedJob.objects.count() == 2
    assert numbers(call("vtrr_reclaim", "--prune")) == [0, 0, 2]
    assert FailedJob.objects.count() == 0


# -- pause, resume, share --------------------------------------------------------------------


def test_pause_and_resume_a_queue(only_mails):
    put(only_mails, 2)
    put(only_mails, 1, delay=60)
    assert numbers(call("vtrr_pause")) == [2, 1]
    assert only_mails.mails.lease() == []
    assert numbers(call("vtrr_resume")) == [2, 1]
    assert only_mails.mails.lease() != []


def test_pause_and_resume_a_partition(only_mails):
    put(only_mails, 1)
    put(only_mails, 1, "other")
    said = call("vtrr_pause", "--partition=acme")
    assert numbers(said) == [1, 0]
    assert "still paused" in call("vtrr_resume"), "The tenant stays paused."
    assert [job.partition_key for job in only_mails.mails.lease(2)] == ["other"]
    call("vtrr_resume", "--partition=acme")
    assert [job.partition_key for job in only_mails.mails.lease(2)] == ["acme"]


def test_resuming_a_partition_of_a_paused_queue_says_so(only_mails):
    assert "still paused" not in call("vtrr_resume", "--partition=acme")
    only_mails.mails.pause()
    assert "still paused" in call("vtrr_resume", "--partition=acme")


def test_the_partition_without_a_key_is_one_like_others(only_mails):
    assert '""' in call("vtrr_pause", "--partition=")
    assert only_mails.mails.partitions("")[0].paused
    assert not only_mails.mails.stats()["paused"]


def test_share_prints_what_is_in_force_and_writes_nothing(only_mails):
    out = call("vtrr_share", "--partition=Big One")
    assert numbers(line_with(out, "Big One")) == [1, 7, 0, 0, 0]
    assert numbers(call("vtrr_share", "--partition=big"))[:2] == [5, 7], "as SHARES says"
    assert only_mails.mails.partitions() == []


def test_share_sets_and_unsets(only_mails):
    put(only_mails, 2, "big")
    said = call("vtrr_share", "--partition=big", "--share=2.5", "--limit=3")
    assert numbers(said) == [2.5, 3, 2, 0, 0]
    assert numbers(call("vtrr_share", "--partition=big", "--unset-limit"))[:2] == [2.5, 7]
    assert numbers(call("vtrr_share", "--partition=big", "--unset-share"))[:2] == [5, 7]
    only_mails.mails.pause("big")
    assert "paused" in call("vtrr_share", "--partition=big")


def test_share_without_a_limit(shop):
    assert numbers(call("vtrr_share", "--partition=acme", "--queue=uploads")) == [1, 0, 0, 0]


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (["--share=0"], "share"),
        (["--share=nan"], "share"),
        (["--limit=0"], "limit"),
        (["--share=1", "--unset-share"], "not allowed with"),
        (["--limit=1", "--unset-limit"], "not allowed with"),
        (["--share=much"], "invalid float value"),
    ],
)
def test_share_refuses(only_mails, arguments, why):
    with pytest.raises(CommandError, match=why):
        call("vtrr_share", "--partition=acme", *arguments)
    assert only_mails.mails.partitions() == []


# -- requeue, cancel, purge --------------------------------------------------------------------


def test_requeue_names_the_ids_that_are_no_dead_letters(only_mails):
    (dead,) = bury(only_mails, 1)
    with pytest.raises(CommandError, match="no-such-id"):
        call("vtrr_requeue", dead, "no-such-id")
    assert counts(only_mails.mails, "ready", "failed") == [1, 0], "the others are"


def test_requeue_all_brings_each_back_once(only_mails, monkeypatch, small_chunks):
    bury(only_mails, 5)
    mails, requeue = only_mails.mails, only_mails.mails.engine.requeue

    def requeue_and_fail_again(*args: Any, **options: Any) -> list[str]:
        done = requeue(*args, **options)
        for job in mails.lease(10):
            mails.fail(job, "again")
        return done

    monkeypatch.setattr(mails.engine, "requeue", requeue_and_fail_again)
    assert numbers(call("vtrr_requeue", "--all")) == [5]


def test_requeue_no_more_than_told(only_mails):
    oldest, *_ = bury(only_mails, 3)
    assert numbers(call("vtrr_requeue", "--all", "--limit=1")) == [1]
    assert [job.id for job in only_mails.mails.lease(5)] == [oldest]


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        ([], "--all"),
        (["some-id", "--all"], "--all"),
        (["some-id", "--limit=1"], "--limit"),
        (["--all", "--limit=0"], "--limit"),
        (["no id"], r"ids\[0\]"),
    ],
)
def test_requeue_refuses(only_mails, arguments, why):
    bury(only_mails, 1)
    with pytest.raises(CommandError, match=why):
        call("vtrr_requeue", *arguments)
    assert counts(only_mails.mails, "failed") == [1]


def test_cancel(only_mails):
    first, second = put(only_mails, 2)
    assert numbers(call("vtrr_cancel", second)) == [1]
    assert [job.id for job in only_mails.mails.lease(5)] == [first]
    with pytest.raises(CommandError, match=first):
        call("vtrr_cancel", first)
    with pytest.raises(CommandError, match="ID"):
        call_command("vtrr_cancel")


def test_purge_asks_and_names_the_number(only_mails, monkeypatch):
    put(only_mails, 2)
    put(only_mails, 1, delay=60)
    put(only_mails, 1, "other")
    only_mails.mails.lease(1)
    monkeypatch.setattr(builtins, "input", lambda prompt: "yes")
    out = call("vtrr_purge", "--partition=acme")
    question, *_, result = out.splitlines()
    assert numbers(line_with(question, "acme")) == [2, 1, 1]
    assert numbers(result) == [2]
    assert counts(only_mails.mails, "ready", "scheduled", "claimed") == [1, 0, 1]


@pytest.mark.parametrize("answer", ["", "no", "y", EOFError])
def test_purge_wants_a_whole_yes(only_mails, monkeypatch, answer):
    put(only_mails, 2)
    monkeypatch.setattr(builtins, "input", Mock(side_effect=[answer]))
    with pytest.raises(CommandError, match="--no-input" if answer is EOFError else None):
        call("vtrr_purge")
    assert counts(only_mails.mails, "ready") == [2]


def test_purge_of_nothing_asks_nothing(only_mails):
    assert "mails" in call("vtrr_purge")  # Under pytest, input() would raise.


def test_jobs_of_a_queue_that_was_renamed_are_told_of(shop):
    put(shop, 3)
    assert call("vtrr_stats").count("mails") == 1
    with override_settings(VTRR={"QUEUES": {"letters": {}}}):
        told = call("vtrr_stats")
        assert numbers(told[told.index("mails") :]) == [3]
        assert "QUEUES" in told
        assert "mails" not in call("vtrr_stats", "--queue=letters")
        assert [one["queue"] for one in json.loads(call("vtrr_stats", "--json"))] == ["letters"]
