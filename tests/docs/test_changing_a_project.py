"""Change a project that already has jobs or a database, as the errors and the manual advise."""

import pytest

from tests import services
from tests.docs.pages import example
from tests.docs.project import (
    add_files,
    append,
    celery_worker,
    python,
    run_code,
    start,
    use_redis_and_celery,
)

pytestmark = pytest.mark.extended

EXAMPLE = example("reference/tasks", "old_scan").replace("...", "print(f'Scanned {filename}')")
MOVED, STAYS = EXAMPLE.split("\n\n\n")


@pytest.mark.parametrize("is_last_task", [False, True])
@pytest.mark.parametrize("runner", ["vtrr_worker", "celery"])
def test_moving_a_task_to_another_queue(project, own_redis, runner, is_last_task):
    settings, tasks = project / "mysite/settings.py", project / "uploads/tasks.py"
    if runner == "celery":
        use_redis_and_celery(project, own_redis())
    append(settings, "VTRR['QUEUES']['ocr'] = {}")
    if runner == "celery":
        append(settings, "VTRR['QUEUES']['default']['RECLAIM_INTERVAL'] = 0.5")
    (project / "mysite/urls.py").write_text("urlpatterns = []")
    others = "from vtrr_django import get_queue\n" if is_last_task else tasks.read_text()
    tasks.write_text(others + MOVED.replace('"ocr"', '"default"'))
    run_code(project, "scan.enqueue('old.pdf', partition_key='acme', id='old')")

    def worker():
        if runner == "celery":
            return celery_worker(project, "-Q", "vtrr_default,vtrr_ocr")
        return start(project, "manage.py", "vtrr_worker")

    tasks.write_text(others + MOVED)
    run_code(project, "scan.enqueue('new.pdf', partition_key='acme')")
    with worker() as process:
        process.wait_for("Scanned new.pdf")
        if not is_last_task:
            process.wait_for("It is registered on queue ocr.")
        elif runner == "vtrr_worker":
            process.wait_for("Moving a task")
        process.terminate()
        process.end()
    explanation = python(project, "manage.py", "vtrr_job", "old")
    assert "registered on queue ocr, but not on default" in explanation

    if not is_last_task:
        with start(project, "manage.py", "vtrr_health") as process:
            assert "moved to another queue" in process.end().out

    append(tasks, STAYS)
    run_code(project, "scan.enqueue('newer.pdf', partition_key='acme'); get_queue().run_now('old')")
    with worker() as process:
        process.wait_for("Scanned old.pdf")
        process.wait_for("Scanned newer.pdf")


RETRIES_ONCE = """
from vtrr_django import get_queue

@get_queue("default").task
def scan(self, filename):
    print(f"Run {self.request.retries} in {self.request.vtrr_job.queue}")
    if not self.request.retries:
        raise self.retry(countdown=3, headers={"cursor": 1})
"""


def test_a_retry_message_survives_the_move_of_its_task(project, own_redis):
    settings, tasks = project / "mysite/settings.py", project / "uploads/tasks.py"
    use_redis_and_celery(project, own_redis())
    append(settings, "VTRR['QUEUES']['ocr'] = {'CELERY_QUEUE': 'ocr'}")
    (project / "mysite/urls.py").write_text("urlpatterns = []")
    tasks.write_text(RETRIES_ONCE)
    run_code(project, "scan.enqueue('old.pdf', partition_key='acme')")
    with celery_worker(project, "-Q", "vtrr_default") as worker:
        worker.wait_for("Run 0 in default")
        worker.terminate()
        worker.end()
    tasks.write_text(RETRIES_ONCE.replace('"default"', '"ocr"') + STAYS)
    with celery_worker(project, "-Q", "vtrr_default,ocr") as worker:
        worker.wait_for("Run 1 in default")


HANDLER = """
from dataclasses import dataclass

@dataclass
class Mail:
    to: str

@get_queue("default").handler
def send(mail: Mail):
    print(f"Mailing {mail.to}")
"""

OLD_HANDLER = """
class OldMail(Mail): ...

@get_queue("default").handler(aliases=["Mail"])
def send_old(mail: OldMail):
    send(mail)
"""


def test_moving_a_handler_to_another_queue(project, own_redis):
    settings, tasks = project / "mysite/settings.py", project / "uploads/tasks.py"
    use_redis_and_celery(project, own_redis())
    append(settings, "VTRR['QUEUES']['ocr'] = {'CELERY_QUEUE': 'ocr'}")
    others = tasks.read_text()
    tasks.write_text(others + HANDLER)
    run_code(project, "queue.publish(Mail('ann'))")
    tasks.write_text(others + HANDLER.replace('"default"', '"ocr"') + OLD_HANDLER)
    run_code(project, "get_queue('ocr').publish(Mail('bob'))")
    with celery_worker(project, "-Q", "vtrr_default,ocr") as worker:
        worker.wait_for("Mailing ann")
        worker.wait_for("Mailing bob")


def test_moving_a_django_task_to_another_module_and_queue(project):
    tasks = project / "uploads/tasks.py"
    others = tasks.read_text()
    add_files(project, "guides/django-tasks")
    append(project / "mysite/settings.py", "VTRR['QUEUES']['ocr'] = {}")
    definition = """
from vtrr_django.backend import fair_task
@fair_task(queue_name="default")
def scan(): print("Scanned")
"""
    tasks.write_text(others + definition)
    job_id = run_code(project, "print(scan.enqueue().id)").strip()

    tasks.write_text(others)
    (project / "uploads/moved.py").write_text(definition.replace("default", "ocr"))
    assert "in its old module too" in python(project, "manage.py", "vtrr_worker", "--burst")
    assert "in its old module too" in python(project, "manage.py", "vtrr_job", job_id)

    append(tasks, "from uploads.moved import scan")
    assert "Scanned" in run_code(project, "run_jobs(skip_delays=True)")


OLD_MIGRATION = """
from django.db import migrations
from mysite.celery import app

def backfill(apps, schema_editor):
    app.send_task("uploads.backfill")

class Migration(migrations.Migration):
    dependencies = [("auth", "0012_alter_user_first_name_max_length")]
    operations = [migrations.RunPython(backfill)]
"""


def test_an_old_migration_that_sends_a_task(project):
    add_files(project, "guides/redis-and-celery", without="django_celery_beat")
    append(project / "mysite/settings.py", "del VTRR\nCELERY_BROKER_URL = 'memory://'")
    (project / "mysite/urls.py").write_text("urlpatterns = []")
    (project / "uploads/tasks.py").write_text("")
    migration, database = project / "uploads/migrations/0001_backfill.py", project / "db.sqlite3"
    migration.write_text(OLD_MIGRATION)
    database.unlink()
    python(project, "manage.py", "migrate", "uploads")
    add_files(project, "guides/existing-celery")

    def follow_the_steps():
        python(project, "manage.py", "migrate", "vtrr_django")
        python(project, "manage.py", "migrate")
        return run_code(project, "from vtrr_django import *; print(get_queue().depth().ready)")

    assert follow_the_steps() == "0\n"
    database.unlink()
    with start(project, "manage.py", "migrate") as process:
        assert 'run "migrate vtrr_django" first' in process.end().err
    assert follow_the_steps() == "1\n"

    skipped = 'if apps.get_model("auth", "User").objects.exists(): app.send_task'
    migration.write_text(OLD_MIGRATION.replace("app.send_task", skipped))
    (project / "uploads/tests.py").write_text(
        "import django.test\nclass Tests(django.test.TestCase):\n    def test(self): pass\n"
    )
    assert "Ran 1 test" in python(project, "manage.py", "test")


@pytest.mark.beat
def test_adding_our_periodic_tasks_to_a_project_with_its_own(project, own_redis):
    services.need_package("django_celery_beat")
    settings = project / "mysite/settings.py"
    append(settings, "INSTALLED_APPS += ['django_celery_beat']")
    python(project, "manage.py", "migrate")
    python(project, "manage.py", "vtrr_schedule", "--remove")
    own = """
from django_celery_beat.models import *
minute = IntervalSchedule.objects.create(every=1, period="minutes")
PeriodicTask.objects.create(name="own", task="own", interval=minute)
"""
    run_code(project, own)
    use_redis_and_celery(project, own_redis())
    assert "vtrr.W015" in python(project, "manage.py", "check", "--database", "default")
    assert "vtrr.W015" not in python(project, "manage.py", "migrate")

    python(project, "manage.py", "dumpdata", "django_celery_beat", "-o", "dump.json")
    (project / "db.sqlite3").unlink()
    python(project, "manage.py", "migrate")
    with start(project, "manage.py", "loaddata", "dump.json") as process:
        assert "IntegrityError" in process.end().err
    for command in ("vtrr_schedule --remove", "loaddata dump.json", "vtrr_schedule"):
        python(project, "manage.py", *command.split())
    names = "print(*PeriodicTask.objects.order_by('name').values_list('name', flat=True))"
    output = run_code(project, f"from django_celery_beat.models import *\n{names}")
    assert output.split() == ["own", "vtrr_queue.reclaim.default"]
