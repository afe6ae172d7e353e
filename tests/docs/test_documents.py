"""Run the pipeline of the guide "Documents and models" with the deployment guide's command."""

import json
import re
from contextlib import suppress
from pathlib import Path

import pytest

from tests import services
from tests.docs.pages import blocks
from tests.docs.project import add_files, python, run_code, start
from tests.races.waiting import until

pytestmark = [pytest.mark.documents, pytest.mark.extended]

TENANTS = ("acme", "globex")
DOCUMENTS = {f"{tenant}-{number}.ps": tenant for tenant in TENANTS for number in range(8)}

# Each page is different, and has enough text that renders overlap.
POSTSCRIPT = """%!PS
/Helvetica 8 selectfont
1 1 3 {
    /page exch def
    20 4 770 { 20 exch moveto 8 { (NAME ) show page 1 string cvs show } repeat } for
    showpage
} for
"""
ENDLESS_POSTSCRIPT = "%!PS\n{} loop\n"

CLASSIFIER = """
import hashlib, os

class Model:
    def predict(self, image):
        return hashlib.sha256(image.tobytes()).hexdigest()

def load_model():
    print(f"Loading the model in process {os.getpid()}.")
    return Model()
"""
SETTINGS = """
import os, tempfile
MEDIA_ROOT = BASE_DIR / "media"
os.environ["TMPDIR"] = tempfile.tempdir = str(BASE_DIR / "temporary")
"""
ENQUEUE = f"""
convert.enqueue("endless.ps", partition_key="acme", id="endless")
classify.enqueue("corrupt.pdf", partition_key="globex", id="corrupt")
for name, tenant in {DOCUMENTS!r}.items():
    convert.enqueue(name, partition_key=tenant)
"""
REPORT = """
import json
from vtrr_django.models import JobResult
jobs = [queue.find(row.id) for row in JobResult.objects.all()]
failed = [queue.find("endless"), queue.find("corrupt")]
print(json.dumps({
    "results": {job.args[0]: [job.partition_key, job.result] for job in jobs},
    "alone": {job.args[0]: classify(*job.args) for job in jobs},
    "failed": [[job.reason, job.timeouts, job.earlier_attempts] for job in failed],
}))
"""


def worker_command():
    [unit] = blocks("guides/deployment", "ini")
    return re.search(r"ExecStart=\S+/python (.*)", unit)[1].split()


def count_ended_jobs(project):
    [stats] = json.loads(python(project, "manage.py", "vtrr_stats", "--json"))
    return stats["completed"] + stats["failed"]


def programs_that_use(folder):
    commands = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):  # The process has ended.
            commands.append(path.read_text(errors="replace"))
    return [command for command in commands if str(folder) in command]


@pytest.fixture
def pipeline(project):
    services.need_installed("pypdfium2")
    services.need_program("gs")
    services.need_proc()
    add_files(project, "guides/documents")
    tasks = project / "uploads/tasks.py"
    tasks.write_text(tasks.read_text().replace("soft_time_limit=60", "soft_time_limit=10"))
    (project / "uploads/classifier.py").write_text(CLASSIFIER)
    with (project / "mysite/settings.py").open("a") as settings:
        settings.write(SETTINGS)
    for name in ("media", "temporary"):
        (project / name).mkdir()
    for name in DOCUMENTS:
        (project / "media" / name).write_text(POSTSCRIPT.replace("NAME", name))
    (project / "media/endless.ps").write_text(ENDLESS_POSTSCRIPT)
    (project / "media/corrupt.pdf").write_text("%PDF-1.7\nThe upload was cut off.")
    return project


def test_results_equal_those_of_a_run_alone(pipeline):
    temporary = pipeline / "temporary"
    total = count_ended_jobs(pipeline) + 2 * len(DOCUMENTS) + 2
    run_code(pipeline, ENQUEUE)
    with start(pipeline, *worker_command()) as worker:
        until(lambda: programs_that_use(temporary), "Ghostscript to start")
        until(lambda: count_ended_jobs(pipeline) == total, lambda: worker.err)
        assert (programs_that_use(temporary), list(temporary.iterdir())) == ([], [])
        worker.terminate()
        ended = worker.end()
    assert ended.status == 0, ended.err
    loads = re.findall(r"Loading the model in process (\d+)", ended.out)
    assert 1 <= len(loads) == len(set(loads)) <= 4

    report = json.loads(run_code(pipeline, REPORT).splitlines()[-1])
    alone = report["alone"]
    assert report["results"] == {
        f"{name}.pdf": [tenant, alone[f"{name}.pdf"]] for name, tenant in DOCUMENTS.items()
    }
    assert len({page for pages in alone.values() for page in pages}) == 3 * len(DOCUMENTS)
    assert report["failed"] == [
        ["The conversion took too long.", 0, []],
        ["This file is not a readable PDF.", 0, []],
    ]
