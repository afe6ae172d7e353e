"""The ``vtrr_job`` command."""

import json
import shlex

import pytest

from tests.contract.jobs import put
from tests.management.manage import call, run
from tests.management.output import error_of, line_with
from vtrr_django import StoreUnavailable


def test_the_suggested_command_ends_the_wait(shop):
    [job_id] = put(shop.uploads.engine, key := "-o'brien $x")
    shop.uploads.pause(key)
    text = call("vtrr_job", f" {job_id}\n")
    assert "uploads" in line_with(text, "Queue:")
    assert "[tenant_paused]" in text
    call(*shlex.split(line_with(text, "vtrr_resume").partition("manage.py")[2]))
    assert shop.uploads.explain(job_id).codes == ["no_worker"]


def test_the_suggested_commands_run_a_job_and_force_it_to_stop(shop):
    def follow(text, flag):
        return call(*shlex.split(line_with(text, flag).partition("manage.py")[2]))

    [job_id] = put(shop.uploads.engine, "a", delay=3600)
    assert "[no_worker]" in follow(call("vtrr_job", job_id), "--run-now")
    assert "no delay" in error_of("vtrr_job", job_id, "--run-now")
    [job] = shop.uploads.lease(1, "worker-7")
    assert "worker-7" in follow(call("vtrr_job", job_id, "--stop"), "--force")
    assert shop.uploads.ack(job)
    assert "ended" in error_of("vtrr_job", job_id, "--stop")


@pytest.mark.parametrize("flag", ["--force", "--stop", "--json"])
def test_conflicting_flags_change_nothing(shop, flag):
    [job_id] = put(shop.uploads.engine, "a", delay=3600)
    assert flag in error_of("vtrr_job", job_id, "--run-now", flag)
    assert shop.uploads.explain(job_id).codes == ["delayed"]


def test_json_has_redacted_arguments_and_reasons(shop, settings):
    settings.VTRR = {**settings.VTRR, "REDACT": lambda task, args, kwargs: (["hidden"], {})}
    holder, job_id = (shop.send.using(lock="x", partition_key="a").enqueue(7) for _ in range(2))
    data = json.loads(call("vtrr_job", job_id, "--json"))
    assert (data["status"], data["args"], data["blocked"]) == ("waiting", ["hidden"], True)
    assert data["reasons"][0]["jobs"] == [{"queue": "mails", "id": holder}]


def test_an_error_cannot_control_the_terminal(shop):
    job_id = shop.send.enqueue(partition_key="a")
    shop.mails.fail(shop.mails.lease()[0], "bad\x1b[2J\nfile")
    assert line_with(call("vtrr_job", job_id), "Error:").endswith(r"bad\x1b[2J\nfile")


def test_an_id_in_several_queues_needs_the_queue(shop):
    for queue in (shop.mails, shop.uploads):
        put(queue.engine, "a", id="same")
    assert "mails, uploads" in error_of("vtrr_job", "same")
    assert "uploads" in line_with(call("vtrr_job", "same", "--queue=uploads"), "Queue:")


def test_an_outage_is_not_reported_as_a_missing_job(shop, monkeypatch):
    def find(job_id):
        raise StoreUnavailable("The store is down.")

    assert "not found" in error_of("vtrr_job", "other")
    monkeypatch.setattr(shop.mails.engine, "find", find)
    assert error_of("vtrr_job", "other") == "Queue mails: The store is down."


@pytest.mark.extended
def test_from_a_shell(tmp_path):
    run(tmp_path, "migrate")
    script = "import vtrr_django; vtrr_django.get_queue().put_all([{'task': 't', 'id': 'j'}])"
    run(tmp_path, "shell", "-c", script)
    ended = run(tmp_path, "vtrr_job", "j")
    assert (ended.status, "[no_worker]" in ended.out) == (0, True), ended
