"""Build the project of the guide "Redis and Celery", and run its services, crontab and test."""

import json
import re
import subprocess
import sys
from contextlib import ExitStack

import django
import pytest

from tests import services
from tests.contrib.beat.nested import PYTEST
from tests.docs.pages import blocks, example, read
from tests.docs.project import (
    add_files,
    append,
    celery_worker,
    python,
    run_code,
    run_commands,
    start,
    use_redis_and_celery,
    use_server,
)
from tests.races.waiting import until

GUIDE = "guides/redis-and-celery"
RECLAIM_MESSAGES = "vtrr_default\x06\x169"

# The app imports its tasks in ready(), and its jobs are slow, or hang while a file exists.
SLOW_JOBS = {
    "uploads/apps.py": "\n    def ready(self):\n        import uploads.signals\n",
    "uploads/signals.py": """
import contextlib, pathlib, time
import uploads.tasks

@contextlib.contextmanager
def slowly(tenant):
    time.sleep(0.5)
    while pathlib.Path("hang").exists():
        pathlib.Path("hanging").touch()
        time.sleep(0.05)
    yield
""",
    "mysite/settings.py": """
VTRR["TENANT_SCOPE"] = "uploads.signals.slowly"
VTRR["QUEUES"]["default"]["RECLAIM_INTERVAL"] = 1
""",
}

# Health only knows about a new worker once that has saved its statistics, after ten seconds.
WAIT_FOR_STATISTICS = """
from tests.races.waiting import until
from vtrr_django.models import QueueTotals, WorkerSighting
until(WorkerSighting.objects.exists, "a worker to be seen")
until(QueueTotals.objects.filter(reclaimed_at__isnull=False).exists, "its reclaim to be saved")
"""


class Deployment:
    """The guide's project, with its own Redis."""

    def __init__(self, project, server, stack):
        self.project, self.stack = project, stack
        self.broker = stack.enter_context(server.client())
        self.jobs = stack.enter_context(self.broker.from_url(server.url(3)))

    def start(self, program, *more):
        """Start the guide's worker or beat. Later options replace its own."""
        command = re.search(rf"(?:bin/|`)(celery -A mysite {program}.*?)[`\n]", read(GUIDE))[1]
        arguments = ("-m", *command.split(), "-l", "INFO", *more)
        return self.stack.enter_context(
            start(self.project, *arguments, preload="celery.bin.celery")
        )

    def upload(self, user, count):
        code = f"""
from django.core.files.uploadedfile import SimpleUploadedFile
client.force_login(User.objects.get_or_create(username={user!r})[0])
files = [SimpleUploadedFile(f"{user}-{{n}}.pdf", b"%PDF") for n in range({count})]
assert len(client.post("/upload/", {{"files": files}}).json()["jobs"]) == {count}
"""
        run_code(self.project, code)

    def stats(self):
        return json.loads(python(self.project, "manage.py", "vtrr_stats", "--json"))[0]

    def kill_during_a_job(self, worker, user):
        """Kill a worker that has started this user's job, and let the job's lease expire."""
        (self.project / "hang").touch()
        self.upload(user, 1)
        until((self.project / "hanging").exists, "the job to start")
        worker.kill()
        for name in ("hang", "hanging"):
            (self.project / name).unlink()
        [job_id] = self.jobs.zrange("vtrr:default:inflight", 0, -1)
        self.jobs.zincrby("vtrr:default:inflight", -3600, job_id)
        self.broker.delete("vtrr_default")  # Its triggers are lost too.
        assert self.stats()["claimed"] == 1

    def run_crontab(self):
        [line] = blocks(GUIDE, "text")
        command = line.split(maxsplit=5)[-1].replace("/srv/mysite", str(self.project))
        done = subprocess.run(["/bin/sh", "-c", command], env={}, capture_output=True, check=False)
        assert done.returncode == 0, done.stderr
        return (done.stdout + done.stderr).decode()


@pytest.fixture
def site(project, own_redis):
    services.need_package("django_celery_beat")
    server = own_redis()
    add_files(project, GUIDE)
    use_server(project, server)
    for name, code in SLOW_JOBS.items():
        with (project / name).open("a") as file:
            file.write(code)
    assert "vtrr.W" not in python(project, "manage.py", "migrate")
    (project / ".venv").symlink_to(sys.prefix)
    with ExitStack() as stack:
        yield Deployment(project, server, stack)


@pytest.mark.beat
@pytest.mark.extended
def test_the_deployment(site):
    # A small tenant overtakes a flood.
    worker = site.start("worker")
    site.upload("big", 1000)
    worker.wait_for("Processing big-1.pdf")
    site.upload("small", 1)
    worker.wait_for("Processing small-0.pdf")
    assert site.stats()["ready"] > 500

    # Beat's messages wait behind the triggers. They don't pile up, and health doesn't blame beat.
    run_code(site.project, WAIT_FOR_STATISTICS)
    beat = site.start("beat")
    for sent in (3, 6, 9):
        until(lambda n=sent: (beat.out + beat.err).count("Sending due task") >= n, "beat")
        assert "Queue default: ok" in python(site.project, "manage.py", "vtrr_health")
    assert site.broker.llen(RECLAIM_MESSAGES) <= 3
    python(site.project, "manage.py", "vtrr_purge", "--no-input")
    until(lambda: site.stats()["claimed"] == 0, "the running jobs to end")

    # The queue's own workers would reclaim without beat, so another worker runs beat's task.
    site.kill_during_a_job(worker, "ann")
    with (site.project / "mysite/settings.py").open("a") as settings:
        settings.write('VTRR["QUEUES"]["default"]["RECLAIM_QUEUE"] = "celery"\n')
    python(site.project, "manage.py", "migrate")
    other = site.start("worker", "-X", "vtrr_default")
    other.wait_for("Reclaimed 1 expired lease")
    until(lambda: site.broker.llen("vtrr_default"), "a trigger")
    for process in (beat, other):
        process.kill()
    worker = site.start("worker")
    worker.wait_for("Processing ann-0.pdf")
    until(lambda: site.stats()["claimed"] == 0, "the job to end")

    site.kill_during_a_job(worker, "bob")
    assert "was reclaimed" in site.run_crontab()
    assert site.run_crontab() == "", "Cron mails any output."
    assert site.stats()["ready"] == 1
    assert site.broker.llen("vtrr_default"), "It sends a trigger."
    site.start("worker").wait_for("Processing bob-0.pdf")


@pytest.mark.extended
def test_the_tests_and_the_first_job(project, own_redis):
    server = own_redis()
    add_files(project, GUIDE, without="django_celery_beat")
    add_files(project, "guides/testing")
    use_server(project, server)

    assert "Ran 1 test" in python(project, "manage.py", "test")
    options = ("--disable-plugin-autoload", "-p", "django", "-p", "vtrr_django", "--no-migrations")
    output = python(project, *PYTEST, *options, "--ds", "mysite.settings")
    assert "2 passed" in output
    assert "NotIsolatedWarning" not in output
    assert server.client().info("keyspace") == {}, "The documented tests must not use Redis."

    [block] = blocks(GUIDE, "console")
    enqueue, _, command = block.partition("celery -A")
    run_commands(project, enqueue)
    with start(project, "-m", "celery", "-A", *command.split(), preload="celery.bin.celery") as one:
        one.wait_for("Processing e.pdf for acme")


@pytest.mark.extended
def test_an_upload_beyond_the_backlog_limit_leaves_no_files(project, own_redis):
    add_files(project, GUIDE, without="django_celery_beat")
    use_server(project, own_redis())
    code = """
from django.core.files.uploadedfile import SimpleUploadedFile
client.force_login(user := User.objects.create_user("ann"))
process_upload.queue(user.pk, [{"args": ["earlier.pdf"]}] * 10_000)
assert client.post("/upload/", {"files": [SimpleUploadedFile("a.pdf", b"%PDF")]}).status_code == 429
assert not list(settings.MEDIA_ROOT.iterdir())
"""
    run_code(project, code)


def use_readme(project, server, *snippets):
    """Add the guide's Celery app, the README's settings for it, and more of the README."""
    for name in ("mysite/celery.py", "mysite/__init__.py"):
        append(project / name, example(GUIDE, f"# {name}"))
    for code in (example("README", text) for text in ("CELERY_QUEUE", *snippets)):
        append(project / code.split()[1], code)
    use_server(project, server)


@pytest.mark.extended
@pytest.mark.parametrize("page", ["README", GUIDE])
def test_the_deployment_checks_have_no_message(project, own_redis, page):
    if page == GUIDE:
        use_redis_and_celery(project, own_redis())
    else:
        use_readme(project, own_redis())
    with start(project, "manage.py", "check", "--deploy") as check:
        output = check.end().err  # Django has its own errors for a new project.
    assert "System check identified" in output
    assert re.findall(r"\(vtrr\.(\w+)\)", output) == [], output


@pytest.mark.extended
def test_a_worker_without_the_queue_is_told_what_to_add(project, own_redis):
    use_readme(project, own_redis())
    with celery_worker(project, "-l", "INFO") as worker:
        worker.wait_for(" ready.")
        run_code(project, "process_upload.enqueue('a.pdf', partition_key='acme', id='one')")
        assert "-Q vtrr_default" in python(project, "manage.py", "vtrr_job", "one")
        with start(project, "manage.py", "vtrr_health") as health:
            assert "-Q vtrr_default, or add it to a worker's -Q" in health.end().out


@pytest.mark.extended
@pytest.mark.parametrize("lists_queues", [True, False])
@pytest.mark.parametrize("snippets", [(), ("TASKS",)], ids=["queue.task", "TASKS"])
def test_the_hint_for_both_celery_snippets_works(project, own_redis, snippets, lists_queues):
    settings = project / "mysite/settings.py"
    use_readme(project, server := own_redis(), "make_fair", *snippets)
    if snippets and django.VERSION < (6, 0):
        append(settings, "INSTALLED_APPS += ['django_tasks']")
    if not lists_queues:
        append(settings, "del VTRR['QUEUES']")
    with start(project, "manage.py", "check") as check:
        errors = check.end().err
    assert re.findall(r"\(vtrr\.(E\w+)\)", errors) == ["E021", "E025"]

    if lists_queues:
        append(settings, "VTRR['QUEUES'] |= {" + re.search(r"Add (.*) to VTRR", errors)[1] + "}")
    else:
        append(settings, re.search(r"Set (VTRR.*?)\. ", errors)[1])
    append(settings, f"VTRR['QUEUES']['celery']['URL'] = 'redis://127.0.0.1:{server.port}/5'")
    if snippets:
        append(settings, "TASKS['default'] |= {" + re.search(r"TASKS, set (.*)\.", errors)[1] + "}")
    assert "vtrr.E" not in python(project, "manage.py", "check")

    append(project / "mysite/celery.py", "@app.task(name='greet')\ndef greet(): print('Hello')")
    code = """
from mysite.celery import app
app.send_task("greet")
process_upload.enqueue("a.pdf", partition_key="acme")
assert [get_queue(name).depth().ready for name in ("celery", "default")] == [1, 1]
"""
    run_code(project, code)
    with celery_worker(project, "-Q", "vtrr_default,celery") as worker:
        worker.wait_for("Processing a.pdf for acme")
        worker.wait_for("Hello")
