"""Tracing libraries record a job's queries, but not those of its worker."""

import json
from contextlib import ExitStack

import pytest

from tests import services
from tests.api.server import announced_url, running_server
from tests.api.signing import SECRET
from tests.context.test_workers import Site
from tests.races.waiting import until

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True)]

PROJECT = "tests.context.traced"
SETUP = f"import django; django.setup(); from {PROJECT}.tasks import *; "
CELERY = ("-m", "celery", "-A", f"{PROJECT}.tasks", "worker", "-P", "threads", "-c", "2")
COMMANDS = {
    "vtrr_worker": ("manage.py", "vtrr_worker", "--concurrency=2"),
    "triggers": (*CELERY, "-Q", "jobs"),
    "fair": CELERY,
    "remote": ("-c", SETUP + "w = queue.worker(); w.install_signal_handlers(); w.run()"),
}
# From 6.1 on, Django's own system checks test whether SQLite supports JSON.
DJANGOS_CHECK = ["BEGIN IMMEDIATE", """SELECT JSON('{"a": "b"}')"""]
QUICK = {("sentry", runner, "sqlite") for runner in ("vtrr_worker", "triggers", "fair")}
QUICK |= {("opentelemetry", "remote", "sqlite")}
CASES = [
    (sdk, runner, store)
    for sdk in ("sentry", "opentelemetry")
    for runner in COMMANDS
    for store in ("sqlite", "redis")
    if runner != "remote" or (sdk, store) == ("opentelemetry", "sqlite")
]


@pytest.mark.parametrize(
    ("sdk", "runner", "store"),
    [pytest.param(*case, marks=() if case in QUICK else pytest.mark.slow) for case in CASES],
)
def test_only_the_projects_code_is_traced(tmp_path, request, sdk, runner, store):
    if sdk == "sentry":
        services.need_package("sentry_sdk")
    else:
        for name in ("", ".sqlite3", ".redis", ".httpx"):
            services.need_package(f"opentelemetry.instrumentation{name}")
    queue = {"LEASE_SECONDS": 2, "RECLAIM_INTERVAL": 0.25}
    if runner == "triggers":
        queue["CELERY_QUEUE"] = "jobs"
    if store == "redis":
        port = request.getfixturevalue("own_redis")().port
        queue |= {"ENGINE": "redis", "URL": f"redis://127.0.0.1:{port}"}
    env = {
        "DJANGO_SETTINGS_MODULE": f"{PROJECT}.settings",
        "SENTRY_DSN": None,
        "VTRR_TEST_FOLDER": tmp_path,
        "VTRR_TEST_QUEUE": json.dumps(queue),
        "VTRR_TEST_RUNNER": runner,
        "VTRR_TEST_SDK": sdk,
        "VTRR_TEST_SECRET": SECRET,
    }
    site = Site(tmp_path, (), env)
    with ExitStack() as stack:
        if runner == "remote":
            server = stack.enter_context(running_server(tmp_path))
            env["VTRR_TEST_URL"] = announced_url(server.process)
        site.run("-c", SETUP + "enqueue_job()")
        (tmp_path / "calls").write_text("")
        worker = stack.enter_context(site.start(*COMMANDS[runner]))
        until(lambda: (tmp_path / "done").exists() or not worker.running, lambda: worker.err)
        assert worker.running, worker.err
        worker.terminate()
        worker.end()

    # Sentry sends each trace's spans together, so they can arrive in another order.
    calls = [call["text"] for call in sorted(site.read("calls"), key=lambda call: call["at"])]
    if calls[:2] == DJANGOS_CHECK:
        del calls[:2]
    start, end = calls.index("SELECT 'job'"), calls.index("SELECT 'enqueued'")
    assert start <= 2, calls  # These check the store at startup.
    assert calls[end + 1 :] == ([] if runner == "remote" else ["SELECT 'receiver'"])
    if store == "sqlite":  # Sentry only traces Redis within another span.
        assert any("INSERT" in call for call in calls[start:end])
    if sdk == "sentry":
        assert site.read("events") == [{"text": "An error in a lease."}]
