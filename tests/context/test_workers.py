"""Request ids, traces and Sentry's events under real workers."""

import json

import pytest

from tests import launcher, services
from tests.docs.pages import example
from tests.races.waiting import until
from vtrr_django.models import CompletedJob, FailedJob

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True)]

PROJECT = "tests.context.project"
CELERY = ("-m", "celery", "-A", f"{PROJECT}.celery", "worker", "-Q", "jobs", "--without-mingle")
RUNNERS = {
    "vtrr_worker": (("manage.py", "vtrr_worker"), {}),
    "celery": (CELERY, {"CELERY_QUEUE": "jobs"}),
    # A trigger runs several jobs, and because of the limit, a retry doesn't use a message.
    "drain": (
        (*CELERY, "-P", "threads"),
        {"CELERY_QUEUE": "jobs", "DRAIN_SECONDS": 60, "PARTITION_LIMIT": 1},
    ),
}


class Site:
    def __init__(self, folder, command, env):
        self.folder, self._command, self.env = folder, command, env

    def start(self, *command):
        return launcher.start(*command, env=self.env, preload="celery.bin.celery")

    def run(self, *command):
        with self.start(*command) as process:
            assert process.end().status == 0, process.err

    def work(self, jobs, concurrency):
        """Run a worker until this many jobs have finished, and wait until it has stopped."""

        def finished():
            return CompletedJob.objects.count() + FailedJob.objects.count() == jobs

        with self.start(*self._command, f"--concurrency={concurrency}") as worker:
            until(lambda: finished() or not worker.running, lambda: worker.err)
            assert worker.running, worker.err
            worker.terminate()
            worker.end()

    def read(self, name):
        return [json.loads(line) for line in (self.folder / name).read_text().splitlines()]


def on_every_runner(quick):
    runners = [pytest.param(one, marks=() if one == quick else pytest.mark.slow) for one in RUNNERS]
    return pytest.mark.parametrize("site", runners, indirect=True)


@pytest.fixture
def site(request, tmp_path):
    command, queue = RUNNERS[request.param]
    env = {
        "DJANGO_SETTINGS_MODULE": f"{PROJECT}.settings",
        "VTRR_TEST_FOLDER": tmp_path,
        "VTRR_TEST_QUEUE": json.dumps(queue | {"RETRY": None}),
    }
    if "CELERY_QUEUE" in queue:
        env["VTRR_TEST_BROKER"] = f"redis://127.0.0.1:{request.getfixturevalue('own_redis')().port}"
    return Site(tmp_path, command, env)


@on_every_runner(quick="vtrr_worker")
def test_five_requests_give_five_jobs_with_their_own_context_also_after_a_retry(site):
    users = ["ann", "bob", "cho", "dev", "eva"]
    site.run("-m", f"{PROJECT}.web", *users)
    site.work(jobs=6, concurrency=2)

    logs, spans = site.read("logs"), {span["id"]: span for span in site.read("spans")}
    attempts = [span for span in spans.values() if "vtrr.retries" in span["attributes"]]
    for trace, name in [*enumerate(users, 1), (None, "no request")]:
        first, retry, second = own = [log for log in logs if log["tenant"] == name]
        assert (first["message"], second["message"]) == ("Attempt 1", "Attempt 2")
        assert "will be retried" in retry["message"]
        expected = (f"of-{name}", name, trace) if trace else (None, "anonymous", first["trace"])
        assert {(log["request_id"], log["user"], log["trace"]) for log in own} == {expected}

        own = [span for span in attempts if span["trace"] == first["trace"]]
        statuses = sorted((span["attributes"]["vtrr.retries"], span["status"]) for span in own)
        assert statuses == [(0, "ERROR"), (1, "UNSET")]
        [send] = [spans[parent] for parent in {span["parent"] for span in own}]
        assert send["kind"] == "PRODUCER"
        assert (send["parent"] and spans[send["parent"]]["kind"]) == (trace and "SERVER")


@on_every_runner(quick="celery")
def test_the_manuals_sentry_setup_reports_each_failed_job_once(site):
    services.need_package("sentry_sdk")
    (package := site.folder / "mysite").mkdir()
    (package / "sentry.py").write_text(example("guides/context", "class JobScope"))
    (package / "settings.py").write_text(
        f"from {PROJECT}.settings import *\n"
        "import tests.context.failing\n"
        "INSTALLED_APPS[-1] = 'tests.context.failing'\n"
        "VTRR['CONTEXT'] = []\n" + example("guides/context", "sentry_sdk.init(")
    )
    site.env |= {"DJANGO_SETTINGS_MODULE": "mysite.settings", "PYTHONPATH": site.folder}
    site.env["SENTRY_DSN"] = None
    errors = {"plain": "KeyError", "retried": "KeyError", "huge": "ValueError"}
    errors["unpicklable"] = "fail.<locals>.Unpicklable"
    site.run(
        "-c",
        "import django, sys; django.setup(); from tests.context.failing.tasks import fail\n"
        "for how in sys.argv[1:]: fail.enqueue(how, partition_key=how, id=f'job-{how}')",
        "succeeds",
        "stopped",
        *errors,
    )
    site.work(jobs=6, concurrency=1)

    events = site.read("events")
    assert sorted(event.get("tags", {}).get("tenant", "") for event in events) == sorted(errors)
    for event in events:
        how, crumbs = event["tags"]["tenant"], event["breadcrumbs"]["values"]
        assert event["tags"]["job_id"] == f"job-{how}"
        assert event["exception"]["values"][-1]["type"] == errors[how]
        assert [crumb["message"] for crumb in crumbs if crumb.get("category") == "shop"] == [how]
        assert "user" not in event
