"""Create the project of getting-started.md, then run each page's examples in a copy of it."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import django
import pytest

from tests import launcher
from tests.contrib.beat.nested import PYTEST
from tests.docs.pages import PAGES, ROOT, blocks, example
from tests.redis_setups import SentinelSetup

WORK = "queue.worker(burst=True).run()\n"

# Page -> code to run after its examples, and what that must print.
EXPECTED = {
    "tasks": (
        WORK + "print('scheduled', queue.stats()['scheduled'])",
        (
            "Processing c.pdf for acme\nInvoicing Decimal('0.10') by 2030\n"
            "Emailing ann@example.com\nscheduled 2"
        ),
    ),
    "batches": (WORK, "2 of 3 files were read."),
    "resumable-jobs": (
        "from uploads.tasks import sync_contacts\nsync_contacts()",
        (
            "Paying for the OCR of a.pdf\nIndexing first page\nIndexing second page\n1 3\n"
            "Saving ['a', 'b']\nSaving ['c']"
        ),
    ),
    "tenants": ("", "['report.pdf'] waiting\nNone cancelled\nacme 1 3.0"),
    "limits": (
        (
            "import types, uploads.billing, uploads.ocr\n"
            "ocr = get_queue('ocr')\n"
            "response = types.SimpleNamespace(status_code=429, headers={})\n"
            "task = ocr.task(name='call')(lambda self: uploads.ocr.check(response))\n"
            "for key in ('acme', 'globex', 'initech'): task.enqueue(partition_key=key)\n"
            "uploads.billing.upgrade('globex')\n"
            "print(ocr.worker(burst=True).run().snoozed, *(one.rate for one in ocr.partitions()))"
        ),
        "1 600/m 600/m burst 20 60/m",
    ),
    "periodic-jobs": (
        "import celery\n"
        "entry = settings.CELERY_BEAT_SCHEDULE['weekly']\n"
        "from vtrr_django.testing import fire_schedule\n"
        "fire_schedule('cleanup')\n"
        "celery.current_app.tasks[entry['task']].apply(kwargs=entry['kwargs']).get()\n" + WORK,
        "Processing trash for \nProcessing weekly.csv for acme\nProcessing weekly.csv for globex",
    ),
    "monitoring": (
        "print(client.get('/health/').json(), 'vtrr_store_up' in client.get('/metrics/').text)",
        "{'status': 'ok'} True",
    ),
    "admin": (
        "client.force_login(User.objects.create_superuser('root'))\n"
        "process_upload.enqueue('x', partition_key=str(User.objects.create_user('Initech').pk))\n"
        + WORK
        + "print(client.get('/admin/vtrr_django/completedjob/').text)",
        "Initech",
    ),
    "django-tasks": (
        "queue.worker(burst=True, max_jobs=2).run()\nresult.refresh()\nprint(result.return_value)",
        "invoice-7.pdf",
    ),
    "tenant-context": (WORK, "Processing a.pdf for acme\nProcessing b.pdf for acme"),
    "context": (
        "import logging, uploads.context as context\n"
        "from django.utils.translation import activate, get_language\n"
        "@queue.task\n"
        "def log(self): logging.info('%s %s', context.request_id.get(), get_language())\n"
        "context.request_id.set('r1'), activate('de')\n"
        "log.enqueue(partition_key='acme', id='job1')\n" + WORK,
        "INFO job1 acme r1 de",
    ),
    "settings": ("print(get_queue('reports').config.completed_retention)", "50000"),
    "commands": ("print('limit', queue.partitions()[0].limit)", "limit 4"),
}

IMPORTS = """
from django.conf import settings
from django.contrib.auth.models import User
from django.test import Client
from uploads.tasks import get_queue, process_upload, queue
client = Client(headers={"host": "localhost"})
"""


def environment():
    return {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "PYTHONPATH": str(ROOT),
    }


def shell(folder, script):
    result = subprocess.run(
        ["sh", "-ec", script],
        cwd=folder,
        env=environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=120,
        check=False,
    )
    assert result.returncode == 0, result.stdout
    return result.stdout


def start(project, *arguments, **options):
    env = dict.fromkeys(os.environ) | environment()
    return launcher.start(*arguments, cwd=project, env=env, **options)


def python(project, *arguments):
    """Like :func:`shell` for one Python command, but much faster."""
    with start(project, *arguments) as process:
        status, out, err = process.end()
    assert status == 0, out + err
    return out + err


def add_files(project, page):
    """Append each block that starts with a file name to that file. Return the other blocks."""
    snippets = ""
    for code in blocks(page, "python"):
        if django.VERSION < (6, 0):
            code = code.replace("django.tasks", "django_tasks")  # noqa: PLW2901
        if name := re.match(r"# (\S+\.py)\n", code):
            (project / name[1]).parent.mkdir(exist_ok=True)
            with (project / name[1]).open("a") as file:
                file.write(code)
        else:
            snippets += code
    return snippets


@pytest.fixture(scope="module")
def quick_start(tmp_path_factory):
    folder = tmp_path_factory.mktemp("docs")
    create, run = blocks("getting-started", "console")
    shell(folder, create)
    assert add_files(folder / "mysite", "getting-started") == ""
    return folder / "mysite", shell(folder / "mysite", run)


@pytest.fixture
def project(quick_start, tmp_path):
    return shutil.copytree(quick_start[0], tmp_path / "mysite")


def test_quick_start(quick_start):
    _, output = quick_start
    [expected] = blocks("getting-started", "text")
    assert re.findall(r"Processing .*", output) == expected.splitlines()
    assert "vtrr.W" not in output


def test_the_readme_repeats_examples_that_are_run():
    cost, backend, celery, task, enqueue = blocks("README", "python")
    assert '"COST": "runtime"' in cost
    assert '"COST": "runtime"' in example("getting-started", "VTRR =")
    assert backend in blocks("django-tasks", "python")
    assert celery in blocks("existing-celery", "python")
    assert task in blocks("getting-started", "python")
    assert re.sub(r"  # .*", "", enqueue) in example("tenant-context", 'with tenant("acme")')


@pytest.mark.extended
@pytest.mark.parametrize("page", EXPECTED)
def test_python_examples(project, page):
    code, expected = EXPECTED[page]
    (project / "examples.py").write_text(add_files(project, page) + IMPORTS + code)
    assert expected in python(project, "manage.py", "shell", "-c", "import examples")


@pytest.mark.slow
def test_redis_and_celery(project, own_redis):
    server = own_redis()
    add_files(project, "redis-and-celery")
    add_files(project, "testing")
    settings = project / "mysite/settings.py"
    settings.write_text(settings.read_text().replace(":6379/", f":{server.port}/"))

    assert "Ran 1 test" in python(project, "manage.py", "test")
    options = ("--disable-plugin-autoload", "-p", "django", "-p", "vtrr_django", "--no-migrations")
    assert "1 passed" in python(project, *PYTEST, *options, "--ds", "mysite.settings")
    assert server.client().info("keyspace") == {}, "The documented test must not use Redis."

    *enqueue, command = blocks("redis-and-celery", "console")[-1].splitlines()
    python(project, *shlex.split("\n".join(enqueue))[1:])
    with start(project, "-m", *command.split(), preload="celery.bin.celery") as worker:
        worker.wait_for("Processing d.pdf for acme")


@pytest.mark.extended
def test_existing_celery(project):
    add_files(project, "redis-and-celery")  # This creates the Celery app.
    with (project / "mysite/settings.py").open("a") as settings:
        settings.write("del VTRR\nCELERY_BROKER_URL = 'memory://'\n")
    (project / "uploads/tasks.py").write_text("from uploads.celery_tasks import resize")
    (project / "uploads/celery_tasks.py").write_text(
        "import celery, vtrr_django\n"
        "@celery.shared_task\n"
        "def resize(n): print(f'Resizing {n} for {vtrr_django.current_tenant()}')\n"
    )
    (project / "examples.py").write_text(add_files(project, "existing-celery"))
    python(project, "manage.py", "shell", "-c", "import examples")
    command = "-m celery -A mysite worker --concurrency 1 --without-mingle"
    with start(project, *command.split(), preload="celery.bin.celery") as worker:
        worker.wait_for("Resizing 7 for acme")


@pytest.mark.slow
def test_sentinel(project, own_redis):
    add_files(project, "reliability")
    settings = project / "mysite/settings.py"
    with SentinelSetup() as setup:
        ports = (str(sentinel.port) for sentinel in setup.sentinels)
        text = re.sub(r"\b263\d\d\b", lambda _: next(ports), settings.read_text())
        settings.write_text(text.replace("mymaster", setup.name))
        shell(project, "python manage.py check --deploy --tag vtrr --fail-level WARNING")
        (project / "run.py").write_text(IMPORTS + "process_upload.enqueue('x', partition_key='a')")
        shell(project, "python manage.py shell -c 'import run'")
        setup.kill_master()
        assert "Processing x for a" in shell(project, "python manage.py vtrr_worker --burst")


def test_no_page_has_untested_python():
    # tests/api and tests/standalone run their pages' examples. contributing.md's is a test.
    others = {"README", "redis-and-celery", "testing", "client", "standalone", "contributing"}
    others |= {"existing-celery", "getting-started", "reliability"}
    assert {page for page in PAGES if blocks(page, "python")} == {*EXPECTED, *others}
