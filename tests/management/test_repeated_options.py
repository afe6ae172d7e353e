"""An option that selects things applies every value, unless the command deletes."""

import json

import pytest
from django.core.management import CommandError

from tests.management.manage import call
from vtrr_django.management.commands import vtrr_pause
from vtrr_django.models import FailedJob

BOTH = ("--tenant", "a", "--partition", "b")


def paused(queue):
    return sorted(one.partition_key for one in queue.partitions() if one.paused)


def fail(queue, **tenants):
    """Fail one job for each tenant, whose value is its task and its error."""
    for key, (task, error) in tenants.items():
        queue.put_each(task, [(key, {})])
        [job] = queue.lease()
        queue.fail(job, error)


def test_pause_and_resume(shop):
    queues = ("--queue", "mails", "--queue", "uploads")
    call("vtrr_pause", *queues, *BOTH, "--tenant", "c")
    assert paused(shop.mails) == paused(shop.uploads) == ["a", "b", "c"]
    call("vtrr_resume", queue="mails,uploads", tenant=["a", "c"])
    assert paused(shop.mails) == paused(shop.uploads) == ["b"]


@pytest.mark.parametrize("wrong", [("--queue", "mail"), ("--tenant", "x" * 1000)])
def test_an_invalid_value_changes_nothing(shop, wrong):
    with pytest.raises(CommandError):
        call("vtrr_pause", "--queue", "mails", "--tenant", "a", *wrong)
    assert paused(shop.mails) == []


def test_an_empty_list_does_not_select_every_tenant(only_mails):
    with pytest.raises(CommandError, match="must not be empty"):
        call("vtrr_pause", tenant=[])
    assert not only_mails.mails.depth().paused


def test_a_value_replaces_the_default_of_a_subclass(shop):
    class Command(vtrr_pause.Command):
        def add_arguments(self, parser):
            super().add_arguments(parser)
            parser.set_defaults(queue="mails")

    call(Command(), "--queue", "uploads", "--tenant", "a")
    assert (paused(shop.mails), paused(shop.uploads)) == ([], ["a"])


def test_share(shop):
    call("vtrr_share", "--queue", "mails", "--queue", "uploads", *BOTH, "--share", "3")
    for queue in (shop.mails, shop.uploads):
        assert [one.share for key in "ab" for one in queue.partitions(key)] == [3, 3]


def test_stats(only_mails):
    for key in "abc":
        only_mails.send.enqueue(partition_key=key)
    [found] = json.loads(call("vtrr_stats", "--json", *BOTH))
    assert sorted(one["partition_key"] for one in found["partitions"]) == ["a", "b"]
    assert "Tenant 'd' has no waiting" in call("vtrr_stats", "--tenant", "d", "--tenant", "a")


def test_job(shop):
    job_id = shop.send.enqueue(partition_key="a")
    assert job_id in call("vtrr_job", job_id, "--queue", "mails", "--queue", "uploads")


@pytest.mark.parametrize(
    ("options", "left"),
    [
        (BOTH, "cd"),
        (("--task", "mail", "--task", "scan"), "c"),
        (("--error", "503", "--error", "404"), "bd"),
        (("--task", "mail", "--task", "sign", "--tenant", "c", "--tenant", "d"), "ab"),
        (("--all", "--limit", "3"), "d"),
    ],
)
def test_requeue(shop, options, left):
    fail(shop.mails, a=("mail", "503"), b=("scan", "500"))
    fail(shop.uploads, c=("sign", "404"), d=("mail", "500"))
    call("vtrr_requeue", "--queue", "mails", "--queue", "uploads", *options)
    assert sorted(FailedJob.objects.values_list("partition_key", flat=True)) == list(left)


@pytest.mark.parametrize(
    "command",
    [
        ("vtrr_purge", "--no-input", "--queue", "mails", *BOTH),
        ("vtrr_purge", "--no-input", "--queue", "uploads", "--queue", "mails"),
        ("vtrr_erase", "--no-input", *BOTH),
        ("vtrr_cancel", "b", "--queue", "uploads", "--queue", "mails"),
        ("vtrr_unlock", "--no-input", "--queue", "old", "--queue", "older"),
        ("vtrr_import_liteworks", "old.db", "--queue", "mails", "--tenant", "a", "--tenant", "b"),
    ],
    ids=" ".join,
)
def test_commands_that_delete_refuse(shop, command):
    for key in "ab":
        shop.send.enqueue(partition_key=key, id=key)
    with pytest.raises(CommandError, match=r"Must be one (tenant|queue), not 2"):
        call(*command)
    assert shop.mails.depth().ready == 2


def test_the_same_value_twice_is_one(only_mails):
    only_mails.send.enqueue(partition_key="a")
    assert "Deleted 1 job" in call("vtrr_purge", "--no-input", "--tenant", "a", "--tenant", "a")
