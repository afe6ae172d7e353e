"""Follow each recipe in a copy of the tutorial's project, and check what it promises."""

import re

import pytest

from tests.docs.pages import PAGES, blocks
from tests.docs.project import (
    add_files,
    assert_documented_output,
    run_code,
    run_commands,
)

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
ann, bob = User.objects.create_user("ann"), User.objects.create_user("bob")
path = f"/uploads/{start_upload(ann.pk, ['c.pdf', 'd.pdf'])}/"
client.force_login(ann)
for jobs in (1, 10):
    run_jobs(max_jobs=jobs)
    response = client.get(path)
    print("Page", response.text, response.get("Refresh"))
client.force_login(bob)
print("Page", client.get(path).status_code)
""",
    )
    assert re.findall(r"Page (.*)", output) == [
        '<progress value="1" max="2"></progress> 0 failed 2',
        '<progress value="2" max="2"></progress> 0 failed None',
        "404",
    ]


def test_tokens_per_minute(project):
    follow(project, "tokens-per-minute")
    output = run_code(
        project,
        """
from unittest import mock
with mock.patch.object(llm, "throttle", wraps=llm.throttle) as throttle:
    run_jobs(llm, skip_delays=True)
print("Throttles", *(call.args[0] for call in throttle.call_args_list))
""",
    )
    assert_documented_output("recipes/tokens-per-minute", output)
    assert "Throttles 3.0 1.0 1.0 1.0 3.0" in output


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
print(client.get("/metrics/").text)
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


def test_nightly(project):
    output = follow(project, "nightly")
    assert_documented_output("recipes/nightly", output)
    assert "100" in run_code(project, "print(len(fire_schedule('indexes', nightly)))").split()


def test_every_recipe_is_followed():
    recipes = [page.removeprefix("recipes/") for page in PAGES if page.startswith("recipes/")]
    assert [one for one in recipes if f"test_{one.replace('-', '_')}" not in globals()] == []
