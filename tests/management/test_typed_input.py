"""Keys, ids, queue names and numbers as they are typed or pasted."""

import pytest
from django.core.management import CommandError

from tests.management.manage import call
from tests.management.test_queue_commands import bury, put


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
        call("vtrr_pause", "--queue=mails,uploads")
    assert not shop.mails.depth().paused
    call("vtrr_pause", "--queue= mails ")
    assert shop.mails.depth().paused


def test_numbers(only_mails):
    call("vtrr_share", "--partition=big", "--share=1,5", "--limit=1 500")
    with pytest.raises(CommandError, match=r"--share.*1500 or 1\.5"):
        call("vtrr_share", "--partition=big", "--share=1,500")

    assert [(one.share, one.limit) for one in only_mails.mails.partitions()] == [(1.5, 1500)]
