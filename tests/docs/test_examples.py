"""Run the examples of each topic's guide and reference in a copy of the tutorial's project."""

import re

import pytest

from tests.docs.pages import PAGES, blocks, read
from tests.docs.project import add_files, python, run_code, shell, start
from tests.redis_setups import SentinelSetup

WORK = "queue.worker(burst=True).run()\n"

# Topic -> code to run after its examples, and what that must print.
EXPECTED = {
    "tasks": (
        (
            "for state in ('pending', 'unavailable', 'deleted'):\n"
            "    fetch_export.enqueue(state, partition_key='initech')\n"
            "ran = run_jobs()\n"
            "print(ran.snoozed, ran.retried, ran.failed, queue.stats()['scheduled'])"
        ),
        ["9.90 by 2030-01-31", "completed 3", "y.pdf for globex", "Emailing ann", "1 1 1 4"],
    ),
    "batches": (WORK, ["3\n2 of 3 files were read.", "Contract has 11 letters, without 0"]),
    "locks": (
        (
            "from unittest import mock\n"
            "time.sleep = lambda seconds: None\n"
            "rotate.enqueue(7, partition_key='acme')\n"
            "sign.enqueue(7, partition_key='acme', priority=1)\n"
            "run_jobs()\n"
            "deliver.queue('acme', [{'args': ['http://example.com/', body]} for body in '12'])\n"
            "replies = [OSError, mock.DEFAULT, mock.DEFAULT]\n"
            "with mock.patch('uploads.tasks.urlopen', side_effect=replies) as sent:\n"
            "    run_jobs(skip_delays=True)\n"
            "print([call.args[1] for call in sent.call_args_list])"
        ),
        ["ann-1.pdf for acme\nProcessing bob-0", "Rotating 7\nSigning 7", "[b'1', b'1', b'2']"],
    ),
    "resumable-jobs": (
        (
            "from django.core.management import call_command\ncall_command('test')\n"
            "sync_contacts()\n"
            "with open('users.csv', 'w') as file:\n"
            "    rows = [(number, f'{number}@example.com') for number in range(501)]\n"
            "    csv.writer(file).writerows([('name', 'email'), *rows])\n"
            "import_users('users.csv')"
        ),
        [
            (
                "Paying for the OCR of a.pdf\nIndexing first page\nIndexing second page\n"
                "Saving ['a', 'b']\nSaving ['c']\nRead 501 rows."
            )
        ],
    ),
    "tenants": ("", ["[['report.pdf']]\nNone\ncancelled\nacme 1 3.0"]),
    "limits": (
        (
            "import types, uploads.ocr\n"
            "ocr = get_queue('ocr')\n"
            "response = types.SimpleNamespace(status_code=429, headers={})\n"
            "task = ocr.task(name='call')(lambda self: uploads.ocr.check(response))\n"
            "for key in ('acme', 'globex', 'initech'): task.enqueue(partition_key=key)\n"
            "print(ocr.worker(burst=True).run().snoozed, *(one.rate for one in ocr.partitions()))\n"
            "async def answer(transport, request):\n"
            "    return httpx.Response(200, text=f'{request.content.count(b\"report\")} reports')\n"
            "httpx.AsyncHTTPTransport.handle_async_request = answer\n"
            "run_jobs('llm')"
        ),
        ["1 600/m 600/m burst 20 60/m", "500 reports"],
    ),
    "periodic-jobs": (
        "import celery\n"
        "entry = settings.CELERY_BEAT_SCHEDULE['weekly']\n"
        "fire_schedule('cleanup'), fire_schedule('digest')\n"
        "celery.current_app.tasks[entry['task']].apply(kwargs=entry['kwargs']).get()\n" + WORK,
        ["Emptying the trash", "digest.csv for globex", "weekly.csv for globex"],
    ),
    "monitoring": (
        (
            "print(client.get('/health/').json(), end=' ')\n"
            "print('vtrr_store_up' in scrape())\n"
            "from unittest import mock\n"
            "queue.task(name='broken')(lambda self: 1 / 0).queue('acme', [{}, {}])\n"
            "with mock.patch('uploads.tasks.mail_admins') as sent:\n"
            "    for skip_delays in (False, True):\n"
            "        run_jobs(skip_delays=skip_delays, max_jobs=20 if skip_delays else 2)\n"
            "        print('Mails', [call.args[0] for call in sent.call_args_list])"
        ),
        ["{'status': 'ok'} True", "Mails []", "Mails ['broken failed']"],
    ),
    "admin": (
        "client.force_login(User.objects.create_superuser('root'))\n"
        "process_upload.enqueue('x', partition_key=str(User.objects.create_user('Initech').pk))\n"
        + WORK
        + "print(client.get('/admin/vtrr_django/completedjob/').text)",
        ["Initech"],
    ),
    "django-tasks": (
        "queue.worker(burst=True, max_jobs=2).run()\nresult.refresh()\nprint(result.return_value)",
        ["invoice-7.pdf"],
    ),
    "context": (
        "import logging, uploads.context as context\n"
        "from django.utils.translation import activate, get_language\n"
        "@queue.task\n"
        "def log(self): logging.info('%s %s', context.request_id.get(), get_language())\n"
        "context.request_id.set('r1'), activate('de')\n"
        "log.enqueue(partition_key='acme', id='job1')\n" + WORK,
        ["INFO job1 acme r1 de"],
    ),
    "settings": ("print(get_queue('reports').config.completed_retention)", ["50000"]),
    "commands": ("print('limit', queue.partitions()[0].limit)", ["limit 4"]),
}


def pages_of(topic):
    return [page for page in (f"guides/{topic}", f"reference/{topic}") if page in PAGES]


@pytest.mark.extended
@pytest.mark.parametrize("topic", EXPECTED)
def test_python_examples(project, topic):
    code, expected = EXPECTED[topic]
    output = run_code(project, "".join(add_files(project, page) for page in pages_of(topic)) + code)
    assert [text for text in expected if text not in output] == [], output


@pytest.mark.extended
def test_the_lock_reference_has_the_order_of_its_example(project):
    output = run_code(project, add_files(project, "reference/locks") + WORK)
    assert re.findall(r"Account \d: (\w+)", output) == ["deposit", "withdrawal", "interest"]


@pytest.mark.extended
def test_the_resumable_example_does_its_work_once_however_often_it_yields(project):
    add_files(project, "reference/resumable-jobs")
    code = """
import warnings
warnings.filterwarnings("ignore", ".*isolated")
queue.purge()
sync_invoices.enqueue(partition_key="acme")
assert run_jobs(interrupt=True).released > 2
"""
    assert run_code(project, code).splitlines() == [f"Saving invoice {n}" for n in (1, 2, 3)]


@pytest.mark.extended
def test_existing_celery(project):
    # This creates the Celery app.
    add_files(project, "guides/redis-and-celery", without="django_celery_beat")
    with (project / "mysite/settings.py").open("a") as settings:
        settings.write("del VTRR\nCELERY_BROKER_URL = 'memory://'\n")
    (project / "mysite/urls.py").write_text("urlpatterns = []")
    (project / "uploads/tasks.py").write_text("from uploads.celery_tasks import resize")
    (project / "uploads/celery_tasks.py").write_text(
        "import celery, vtrr_django\n"
        "@celery.shared_task\n"
        "def resize(n): print(f'Resizing {n} for {vtrr_django.current_tenant()}')\n"
    )
    (project / "examples.py").write_text(add_files(project, "guides/existing-celery"))
    python(project, "manage.py", "shell", "-c", "import examples")
    command = "-m celery -A mysite worker --concurrency 1 --without-mingle"
    with start(project, *command.split(), preload="celery.bin.celery") as worker:
        worker.wait_for("Resizing 7 for acme")


@pytest.mark.slow
def test_sentinel(project, own_redis):
    settings = project / "mysite/settings.py"
    with settings.open("a") as file:  # As in the guide, without django-redis.
        file.write('VTRR["QUEUES"]["default"] |= {"ENGINE": "redis", "URL": "redis://localhost"}\n')
    add_files(project, "reference/stores")
    with SentinelSetup() as setup:
        ports = (str(sentinel.port) for sentinel in setup.sentinels)
        text = re.sub(r"\b263\d\d\b", lambda _: next(ports), settings.read_text())
        settings.write_text(text.replace("mymaster", setup.name))
        shell(project, "python manage.py check --deploy --tag vtrr --fail-level WARNING")
        run_code(project, "process_upload.enqueue('x', partition_key='a')")
        setup.kill_master()
        assert "Processing x for a" in shell(project, "python manage.py vtrr_worker --burst")


def test_no_page_has_untested_python():
    # Other modules run the examples of these topics.
    topics = [*EXPECTED, "client", "existing-celery", "redis-and-celery", "standalone", "stores"]
    tested = {"README", "guides/documents", "guides/moving", "guides/testing"}
    tested = tested.union(*map(pages_of, topics))
    rest = [page for page in PAGES if not page.startswith(("tutorial/", "recipes/"))]
    assert [page for page in rest if blocks(page, "python") and page not in tested] == []


IMPORTED = "completed [('Zoë', 'z@example.com')]"
SPREADSHEETS = {
    "\ufeffname,email\r\nZoë,z@example.com\r\n,\r\n , \r\n\r\n".encode(): IMPORTED,
    '\ufeff"Email";"Name ";\rz@example.com; Zoë;\r;;\r'.encode(): IMPORTED,
    b"name\temail\nA\ta@x.io\nA\tb@x.io\nA\ta@x.io\n": "[('A', 'a@x.io'), ('A', 'b@x.io')]",
    b"name,email\nAnn,Ann@X.io\nAnnie,ann@x.io\n": "completed [('Ann', 'ann@x.io')]",
    b"name,email\n" + b"Ann,ann@x.io\n" * 500 + b"A,ANN@x.io\n": "completed [('Ann', 'ann@x.io')]",
    b"name,email\nRobert,bob@example.com\n": "completed []",  # He already has another username.
    b"name,email\nAnn,Ann <ann@x.io>\n": "failed [] Line 2 has no valid email address.",
    b"name,email\nAnn,ann@x.io;lee@x.io\n": "failed [] Line 2 has no valid email address.",
    b"name,email\n" + b"n" * 151 + b",a@x.io\n": "failed [] Line 2 has a value of over 150",
    b"name,email\nA," + b"a" * 146 + b"@x.io\n": "failed [] Line 2 has a value of over 150",
    b"sep=;\r\nname;email\r\n": '"sep=" instruction',
    '\ufeff"sep=,"\nname,email\n'.encode(): '"sep=" instruction',
    "name,email\nZoë,\n".encode("cp1252"): "CSV UTF-8",
    "name\temail\n".encode("utf-16"): "CSV UTF-8",
    b"name,email\nAnn\n": "Line 2 has no valid email address.",
    b"name,email\nLee, Ann,ann@example.com\n": "failed [] Line 2 has more values than columns.",
    b"name,email,note\nLee, Ann,ann@example.com,\n": "failed [] Line 2 has no valid email address.",
    b'name,email\n"Lee, Ann",a@x.io, ,\n': "completed [('Lee, Ann', 'a@x.io')]",
    b'email, name\n"a@x.io", "Lee, Ann"\n': "completed [('Lee, Ann', 'a@x.io')]",
    b"name,email,name\nAnn,a@x.io,Acme\n": "must have the columns",
    b"user,email\nAnn,\n": "must have the columns",
    b'name,email\n"Ann,\nBob,\n': "Check the quotes",
    b"": "must have the columns",
}


@pytest.mark.extended
def test_the_csv_import_reads_what_spreadsheets_save_or_names_the_cause(project):
    add_files(project, "guides/resumable-jobs")
    code = f"""
import pathlib
for content in {list(SPREADSHEETS)!r}:
    User.objects.all().delete()
    User.objects.create(username="bob", email="Bob@example.com")
    pathlib.Path("users.csv").write_bytes(content)
    job_id = import_users.enqueue("users.csv", partition_key="acme")
    run_jobs(interrupt=True)
    job = queue.find(job_id)
    added = User.objects.exclude(username="bob").order_by("email")
    users = list(added.values_list("first_name", "email"))
    print("Result:", job.status, users, job.reason)
"""
    results = [line for line in run_code(project, code).splitlines() if line.startswith("Result:")]
    for expected, result in zip(SPREADSHEETS.values(), results, strict=True):
        assert expected in result


@pytest.mark.extended
@pytest.mark.parametrize("engine", ["orm", "redis"])
def test_the_batch_summary_only_shows_messages_for_customers(project, engine, own_redis):
    add_files(project, "guides/batches")
    config = {"ENGINE": engine, **({"URL": own_redis().url()} if engine == "redis" else {})}
    code = f"""
from django.test import override_settings
from vtrr_django import Discard
override_settings(VTRR={{"QUEUES": {{"default": {config!r}}}}}).enable()
@queue.task(max_retries=0)
def fetch(self, name):
    raise Discard("It needs a password.") if name == "a.pdf" else OSError("503 for /?key=s3cret")
with queue.batch(then=send_summary, partition_key="acme"):
    fetch.enqueue("a.pdf"), fetch.enqueue("b.pdf")
"""
    lines = run_code(project, code + WORK).splitlines()
    assert {"a.pdf It needs a password.", "b.pdf This file was not read."} <= set(lines)


@pytest.mark.extended
def test_mypy_accepts_the_examples_of_settings_with_the_documented_annotation(tmp_path):
    [annotation] = re.findall(r"`(VTRR: .*) = {\.\.\.}`", read("reference/settings"))
    pages = ("tutorial/first-project", "guides/limits", "reference/settings", "guides/monitoring")
    code = "".join(one for page in pages for one in blocks(page, "python") if "VTRR" in one)
    header = "from typing import Any\nINSTALLED_APPS: list[str] = []\nDATABASES: Any = {}\n"
    (tmp_path / "settings.py").write_text(header + code.replace("VTRR = ", f"{annotation} = "))
    shell(tmp_path, "python -m mypy settings.py")
