"""Keys, ids, queue names and numbers as they are typed or pasted."""

import json

import pytest
from django.core.management import CommandError, load_command_class

from tests.management.manage import call
from tests.management.output import error_of, line_with
from tests.management.test_queue_commands import bury, put
from vtrr_django import StoreUnavailable
from vtrr_django.management.commands import vtrr_pause


def test_mistyped_tenant_gets_a_warning_every_time(only_mails, capsys):
    put(only_mails)

    for key in ("acme ", "Acme"):
        for command in ("pause", "pause", "resume", "share", "requeue", "purge"):
            assert repr(key) in call(f"vtrr_{command}", "--partition", key)
            warning = capsys.readouterr().err
            assert f"{key!r} is unknown" in warning
            assert "Did you mean 'acme'?" in warning

    assert [(one.ready, one.paused) for one in only_mails.mails.partitions("acme")] == [(1, False)]


def test_known_tenant_gets_no_warning(only_mails, capsys):
    put(only_mails, partition="acme ")

    assert "'acme '" in call("vtrr_stats", "--partitions")
    call("vtrr_purge", "--partition=acme ", "--no-input")

    assert (capsys.readouterr().err, only_mails.mails.depth().ready) == ("", 0)


def test_tenant_can_be_paused_before_its_first_job(only_mails, capsys):
    call("vtrr_pause", partition=42)
    put(only_mails, partition="42")

    assert "'42' is unknown" in capsys.readouterr().err
    assert only_mails.mails.lease() == []


def test_pasted_ids(only_mails):
    [job_id] = bury(only_mails, 1)

    assert "1 job" in call("vtrr_requeue", f" {job_id}\r\n")
    assert "1 job" in call("vtrr_cancel", f"\t{job_id}\xa0")


@pytest.mark.extended
def test_comma_separated_queues(shop):
    for names in (["mails,uploads"], ["mails,", "uploads"], [" mails, uploads,mails"]):
        assert call("vtrr_prune", "--queue", *names) == call("vtrr_prune")
    with pytest.raises(CommandError, match="not configured"):
        call("vtrr_prune", "--queue=,")
    with pytest.raises(CommandError, match="once for each queue"):
        call("vtrr_purge", "--queue=mails,uploads")
    call("vtrr_pause", "--queue= mails ")
    assert shop.mails.depth().paused


def test_numbers(only_mails):
    call("vtrr_share", "--partition=big", "--share=1,5", "--limit=1 500")
    with pytest.raises(CommandError, match=r"--share.*1500 or 1\.5"):
        call("vtrr_share", "--partition=big", "--share=1,500")

    assert [(one.share, one.limit) for one in only_mails.mails.partitions()] == [(1.5, 1500)]


def parse(name, *arguments):
    return load_command_class("vtrr_django", name).create_parser("", name).parse_args(arguments)


@pytest.mark.parametrize("name", ["pause", "resume", "share", "requeue", "purge", "erase", "stats"])
def test_every_spelling_of_the_tenant(only_mails, name):
    command = [f"vtrr_{name}", *(["--no-input"] if name in {"purge", "erase"} else [])]
    for flag in ("--tenant", "--partition", "--part"):
        assert "'2'" in call(*command, flag, "2")
    for keyword in ("tenant", "partition"):
        assert "'2'" in call(*command, **{keyword: 2})


@pytest.mark.parametrize("command", ["vtrr_share", "vtrr_erase"])
def test_a_missing_tenant_is_a_usage_error(command):
    with pytest.raises(CommandError, match="--tenant") as caught:
        call(command)
    assert caught.value.returncode == 2


def test_stats_lists_one_tenant_or_all(shop, capsys):
    def listed(*arguments, **options):
        mails, _ = json.loads(call("vtrr_stats", *arguments, "--json", **options))
        return {tenant["partition_key"] for tenant in mails["partitions"]}

    put(shop)
    shop.mails.pause("")
    assert listed("--tenant=acme") == {"acme"}
    assert listed("--partition", "") == {""}
    assert listed("--tenants") == listed("--partition") == listed("--pa") == {"acme", ""}
    assert listed(tenants=True) == listed(partitions=True) == {"acme", ""}
    assert capsys.readouterr().err == ""
    assert listed("--tenant=Acme") == set()
    assert "Did you mean 'acme'?" in capsys.readouterr().err


@pytest.mark.parametrize("tenant", [None, "acme"])
def test_all_queues_reports_which_ones_changed(shop, tenant):
    put(shop)
    scope = {"tenant": tenant} if tenant else {}
    for command, paused in (("vtrr_pause", True), ("vtrr_resume", False)):
        call(command, queue="mails", **scope)
        assert "mails" in line_with(call(command, "--all-queues", **scope), "Nothing changed")
        found = shop.uploads.partitions(tenant) if tenant else [shop.uploads.depth()]
        assert any(one.paused for one in found) == paused


def test_all_queues_continues_after_an_outage_but_not_after_bad_input(shop, monkeypatch):
    def unavailable(*args, **kwargs):
        raise StoreUnavailable("down")

    assert "--queue" in error_of("vtrr_pause", "--all-queues", "--queue=uploads")
    assert not shop.uploads.depth().paused
    monkeypatch.setattr(shop.mails.engine, "pause", unavailable)
    assert "mails" in error_of("vtrr_pause", "--all-queues")
    assert shop.uploads.depth().paused


@pytest.mark.parametrize(
    ("command", "option"),
    [
        ("vtrr_worker", "shutdown_timeout"),
        ("vtrr_worker", "poll_interval"),
        ("vtrr_erase", "wait"),
        ("vtrr_stats", "watch"),
    ],
)
def test_durations(command, option):
    flag = f"--{option.replace('_', '-')}"
    valid = {"1e1": 10, "200ms": 0.2, "30s": 30, "5m": 300, "1h": 3600, " 1,5 Hours": 5400}
    assert {text: getattr(parse(command, flag, text), option) for text in valid} == valid
    for text in ("", "m", "5x", "1h30m"):
        assert "such as 30s" in error_of(command, flag, text)
    assert "ambiguous" in error_of(command, **{option: "1,500s"})


def test_a_subclass_keeps_its_own_tenant_option():
    class Command(vtrr_pause.Command):
        def add_arguments(self, parser):
            super().add_arguments(parser)
            parser.add_argument("--tenant")

        def handle(self, *args, **options):
            self.stdout.write(f"{options['tenant']} {options['partition']}")

    assert call(Command(), "--tenant=a") == "a None\n"
