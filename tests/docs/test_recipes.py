"""Follow each recipe in a copy of the tutorial's project, and check what it promises."""

import re

import pytest

from tests.docs.pages import PAGES, blocks
from tests.docs.project import (
    add_files,
    append,
    assert_documented_output,
    celery_worker,
    python,
    run_code,
    run_commands,
    start,
    use_redis_and_celery,
)
from tests.races.waiting import until

pytestmark = pytest.mark.extended


def follow(project, recipe):
    add_files(project, f"recipes/{recipe}")
    [commands] = blocks(f"recipes/{recipe}", "console")
    return run_commands(project, commands)


def test_pipeline(project):
    assert_documented_output("recipes/pipeline", follow(project, "pipeline"))
    output = run_code(
        project,
        """
from django.core.files.uploadedfile import SimpleUploadedFile
client.force_login(User.objects.create_user("ann"))
path = client.post("/uploads/", {"file": SimpleUploadedFile("a.zip", b"text")}).url
run_jobs()
print(client.get(path).text)
client.force_login(User.objects.create_user("bob"))
print("Another user gets", client.get(path).status_code, client.post(path).status_code)
""",
    )
    expected = ("a.zip could not be", "Unpacked 0 of 1", "1 failed", "Another user gets 404 404")
    assert [text for text in expected if text not in output] == []
    assert "refresh" not in output


def test_customer_schedules(project):
    follow(project, "customer-schedules")
    output = run_code(
        project,
        """
from datetime import UTC, datetime, time
from unittest import mock
Report.objects.all().delete()
def at(hour, minute):  # New York's clocks go back from 02:00 to 01:00 at 06:00 UTC.
    now = datetime(2027, 11, 7, hour, minute, tzinfo=UTC)
    return mock.patch("django.utils.timezone.now", return_value=now)
with at(5, 0):
    report = Report.objects.create(id=1, tenant="acme", time=time(9))
    report.time, report.zone = time(1, 55), "America/New_York"
    report.save()
for minute in (1, 2):
    with at(6, minute):
        Report.objects.get().save()
        fire_schedule("reports")
        run_jobs()
print(Report.objects.get().next_run)
""",
    )
    assert_documented_output("recipes/customer-schedules", output)
    assert output.count("to acme") == 1
    assert "2027-11-08 06:55:00+00:00" in output


BROKEN_CUSTOMERS = """
from datetime import time
Report.objects.all().delete()
for tenant in ("deleted", "misplaced", "acme"):
    Report.objects.create(tenant=tenant, time=time(9))
Report.objects.update(next_run=timezone.now())
Report.objects.filter(tenant="misplaced").update(zone="Nowhere")
for _ in range(2):
    fire_schedule("reports")
    run_jobs()
print("Due", *Report.objects.filter(next_run__lte=timezone.now()).values_list("tenant", flat=True))
"""


@pytest.fixture(params=["orm", "redis"])
def with_deleted_customers(request, project):
    """Make ``SHARES`` raise for two tenants, in the queues that exist by then."""

    def configure():
        with (project / "mysite/settings.py").open("a") as file:
            file.write(f"""
for options in VTRR["QUEUES"].values():
    options["SHARES"] = lambda key: 1 / (key not in ("deleted", "7"))
    options |= {store!r}
""")

    store = {"ENGINE": request.param}
    if request.param == "redis":
        store["URL"] = request.getfixturevalue("own_redis")().url()
    return configure


def test_one_customers_error_stops_no_other_report(project, with_deleted_customers):
    follow(project, "customer-schedules")
    with_deleted_customers()
    output = run_code(project, BROKEN_CUSTOMERS)
    assert re.findall(r"Sending report \d+ to (.*)", output) == ["acme"]
    assert output.count("Could not enqueue report") == 4
    assert "Due deleted misplaced\n" in output


def test_the_bill_omits_the_finished_steps_of_a_killed_job(project, with_deleted_customers):
    follow(project, "usage")
    with_deleted_customers()
    task = """
import os
@queue.task
def long_job(self):
    self.step("expensive", print, "Expensive step")
    if not os.path.exists("killed"):
        open("killed", "w").close()
        os._exit(0)
"""
    with (project / "uploads/tasks.py").open("a") as file:
        file.write(task)
    run_code(project, "long_job.enqueue(partition_key='globex')")
    output = python(project, "manage.py", "vtrr_worker", "--burst")
    output += run_code(project, "print('Billed', Usage.objects.filter(tenant='globex').count())")
    assert (output.count("Expensive step"), "Billed 1" in output) == (1, True)


def test_usage(project):
    assert_documented_output("recipes/usage", follow(project, "usage"))
    add_files(project, "guides/monitoring")
    output = run_code(
        project,
        """
time.sleep = lambda seconds: None
parse_upload.enqueue("notes.txt", partition_key="globex")
run_jobs(skip_delays=True)
billed = Usage.objects.filter(tenant="globex", seconds__gt=0).order_by("pk")
print("Attempts", list(billed.values_list("failed", flat=True)))
check_failures()
for key in ("acme", "globex"):
    process_upload.enqueue("a.pdf", partition_key=key)
queue.pause("acme")
print(scrape())
""",
    )
    assert "Attempts [False, True]" in output
    assert "Tenant globex has" not in output
    [query] = blocks("recipes/usage", "promql")
    names = re.findall(r"vtrr_\w+", query)
    assert [re.search(rf"^{name}{{.*}} (.*)", output, re.MULTILINE)[1] for name in names] == [
        "1.0",
        "0.0",
    ]


def test_nightly(project, with_deleted_customers):
    add_files(project, "recipes/nightly")
    work, enqueue = blocks("recipes/nightly", "console")
    with start(project, *work.split()[1:]) as worker:
        until(lambda: "started" in worker.out + worker.err, "the worker")
        run_commands(project, enqueue)
        until(lambda: "index of 100" in worker.out, "the last index")
        worker.terminate()
        output = worker.end().out
    with_deleted_customers()
    assert_documented_output("recipes/nightly", output)
    assert "100" in run_code(project, "print(len(fire_schedule('indexes', nightly)))").split()


# Stops a job between reading its user and acting on that, until the test removes the file.
SLOW_READ = """
import pathlib, time
from django.db.models.signals import post_init

def hold(instance, **kwargs):
    if current_job() and instance.username == "during" and not instance.is_active:
        pathlib.Path("held").touch()
        while pathlib.Path("held").exists():
            time.sleep(0.02)

from vtrr_django import current_job
post_init.connect(hold, User)
"""


@pytest.mark.parametrize("runner", ["vtrr_worker", "celery"])
def test_approval(project, own_redis, runner):
    if runner == "celery":
        use_redis_and_celery(project, own_redis())
    add_files(project, "recipes/approval")
    append(project / "uploads/tasks.py", SLOW_READ)
    python(project, "manage.py", "check", "--fail-level", "WARNING")
    users = """
for pk, name in enumerate(["before", "during", "after"], 101):
    User.objects.create(pk=pk, username=name, is_active=False)
    start(pk)
approve(101)
"""
    run_code(project, users)

    with (
        celery_worker(project, "-Q", "vtrr_default")
        if runner == "celery"
        else start(project, "manage.py", "vtrr_worker", "--concurrency", "2")
    ) as worker:
        worker.wait_for("Signed up 101")
        until((project / "held").exists, "the job to read its user")
        run_code(project, "approve(102)")
        # The other slot is free, so it runs anything that the lock doesn't hold back.
        run_code(project, "process_upload.enqueue('marker', partition_key=102)")
        worker.wait_for("Processing marker")
        (project / "held").unlink()
        worker.wait_for("Signed up 102")
        snoozed = "until(lambda: 'snoozed' in queue.explain('signup-103').codes, 'the snooze')"
        run_code(project, f"from tests.races.waiting import until\n{snoozed}\napprove(103)")
        worker.wait_for("Signed up 103")
        output = worker.out + worker.err
    for pk in (101, 102, 103):
        steps = re.findall(rf"(contract.pdf for|Signed up) {pk}", output)
        assert steps == ["contract.pdf for", "Signed up"]


def test_a_failed_child_fails_the_job_that_waits(project):
    add_files(project, "recipes/approval")
    code = """
start(User.objects.create(pk=101, username="approved").pk)
run_jobs(max_jobs=1)
queue.fail(queue.lease()[0], "Unreadable")
run_jobs()
print("Result:", queue.find("signup-101").reason)
"""
    assert "Result: A child failed" in run_code(project, code)


def test_every_recipe_is_followed():
    recipes = [page.removeprefix("recipes/") for page in PAGES if page.startswith("recipes/")]
    assert [one for one in recipes if f"test_{one.replace('-', '_')}" not in globals()] == []
