"""Take the pipeline recipe through an upload's whole life, with real workers and servers."""

from contextlib import contextmanager

import pytest

from tests import services
from tests.chaos.databases import PostgreSQL, find_program
from tests.docs.project import (
    add_files,
    append,
    celery_worker,
    python,
    run_code,
    start,
    use_redis_and_celery,
)
from tests.races.waiting import until

pytestmark = pytest.mark.extended

# The outside world records its calls. A file named after an event holds up whatever reaches it.
WORLD = """
import os, time
from pathlib import Path

def record(text):
    with open("events", "a") as file:
        file.write(text + "\\n")
    while Path("hold", text).exists():
        time.sleep(0.02)

def ask_api(text):
    record(f"paid {text}")
    return "invoice"

def notify(text):
    record(f"told {text}")

class ZipFile(ZipFile):
    def open(self, name, *args, **kwargs):
        if "release" in os.environ and name.endswith(("1", "2")):
            raise RuntimeError("A bad release")
        record(f"read {name}")
        return super().open(name, *args, **kwargs)
"""

SETTINGS = """
import os
if os.path.exists("bad-release"):
    os.environ["release"] = "bad"
VTRR |= {"PARTITION_BACKLOG": 10, "RETRY": None}
"""

UPLOAD = """
import io, zipfile
from django.core.files.uploadedfile import SimpleUploadedFile

def upload(user, title, size):
    with zipfile.ZipFile(data := io.BytesIO(), "w") as archive:
        for number in range(size):
            archive.writestr(f"{title}-{number}", f"{title}-{number}")
    client.force_login(User.objects.get_or_create(pk=user, username=user)[0])
    return client.post("/uploads/", {"file": SimpleUploadedFile(title, data.getvalue())}).url
"""


class Site:
    def __init__(self, project, runner):
        self.project, self._runner = project, runner
        (project / "hold").mkdir()
        (project / "events").touch()

    def events(self, start):
        lines = (self.project / "events").read_text().splitlines()
        return [line for line in lines if line.startswith(start)]

    def wait_for(self, event):
        until(lambda: self.events(event), event)

    def hold(self, event):
        (path := self.project / "hold" / event).touch()
        return path

    def run(self, code):
        return run_code(self.project, UPLOAD + code)

    def manage(self, command):
        return python(self.project, "manage.py", *command.split())

    @contextmanager
    def worker(self):
        """Run a worker, and stop it as a deployment does."""
        with (
            celery_worker(self.project, "-Q", "vtrr_default,vtrr_api")
            if self._runner == "celery"
            else start(self.project, "manage.py", "vtrr_worker", "--concurrency", "2")
        ) as worker:
            yield worker
            worker.terminate()
            assert worker.end().status == 0


@pytest.fixture(params=["celery", "vtrr_worker"])
def site(request, project):
    append(project / "mysite/settings.py", SETTINGS)
    if request.param == "celery":
        use_redis_and_celery(project, request.getfixturevalue("own_redis")())
        append(project / "mysite/settings.py", 'VTRR["PARTITION_BACKLOG"] = 10')
    add_files(project, "recipes/pipeline")
    append(project / "uploads/tasks.py", WORLD)
    if request.param == "celery":
        yield Site(project, "celery")
        return
    services.need_program(find_program("initdb") or "initdb")
    with PostgreSQL() as server:
        append(project / "mysite/settings.py", f"DATABASES = {{'default': {server.settings()!r}}}")
        python(project, "manage.py", "migrate")
        yield Site(project, "vtrr_worker")


def paid(title, size):
    return [f"paid {title}-{number}" for number in range(size)]


def fail_and_cancel(site):
    """A bad release fails two files of each upload. The second customer then cancels."""
    (release := site.project / "bad-release").touch()
    held = site.hold("read cancelled-4")
    with site.worker():
        site.run("upload(1, 'repaired', 5)")
        site.wait_for("told repaired")
        url = site.run("print(upload(2, 'cancelled', 5))").strip()
        site.wait_for("read cancelled-4")
        page = site.run(
            "from tests.races.waiting import until\n"
            "client.force_login(User.objects.get(pk=2))\n"
            f"until(lambda: 'Classified 2 of 2' in client.get({url!r}).text, 'the other files')\n"
            f"print(client.get({url!r}).text, client.post({url!r}, follow=True).text)"
        )
        assert all(text in page for text in ("Read 2 of 5", ">Cancel<", "<p>Cancelled"))
        held.unlink()
        site.wait_for("told cancelled")
    release.unlink()
    assert site.events("told") == [
        "told repaired could not be processed completely.",
        "told cancelled was cancelled.",
    ]


def repair(site):
    output = site.manage("vtrr_requeue --task read_file")
    assert ("Requeued 2 jobs" in output, "Skipped 2 stopped or cancelled" in output) == (True, True)
    site.wait_for("told repaired is ready")


def overfill_and_deploy(site, worker):
    """Two uploads wait for room in the backlog. The worker is then stopped in a paid call."""
    held = site.hold("paid first-0")
    site.run("""
from tests.races.waiting import until
others = process_upload.queue(3, [{"args": ["later"], "delay": 3600}] * 5)
upload(3, "first", 8), upload(3, "second", 8)
def count_waiting():
    reasons = [queue.explain(job.id) for job in queue.for_tenant(3).jobs().jobs]
    return sum(one is not None and "backlog_full" in one.codes for one in reasons)
until(lambda: count_waiting() == 2, "both uploads to wait")
queue.cancel(others)
""")
    site.wait_for("paid first-0")
    worker.terminate()
    held.unlink()
    assert worker.end().status == 0


def erase(site):
    """A job is still running, and adds its next stage to the idle queue during the erasure."""
    held = site.hold("read passport-0")
    site.run("upload(4, 'passport', 1)")
    site.wait_for("read passport-0")
    command = "manage.py vtrr_erase --tenant 4 --wait 60 --no-input"
    with start(site.project, *command.split()) as erasure:
        erasure.wait_for("Partly erased")
        held.unlink()
        assert erasure.end().status == 0
    assert "passport" not in site.manage("dumpdata vtrr_django")


def test_an_upload_is_repaired_cancelled_and_erased(site):
    fail_and_cancel(site)
    with site.worker() as worker:
        repair(site)
        overfill_and_deploy(site, worker)
    with site.worker():
        site.wait_for("told first"), site.wait_for("told second")
        erase(site)
        site.run("upload(5, 'last', 1)")
        site.wait_for("told last")

    sizes = {"first": 8, "last": 1, "repaired": 5, "second": 8}
    expected = [call for title, size in sizes.items() for call in paid(title, size)]
    assert sorted(site.events("paid")) == ["paid cancelled-0", "paid cancelled-3", *expected]
    assert sorted(site.events("told")[2:]) == [
        f"told {title} is ready: {size} of {size} files are invoices."
        for title, size in sizes.items()
    ]
