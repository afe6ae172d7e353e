"""Follow each recipe in a copy of the tutorial's project, and check what it promises."""

import re

import pytest

from tests.docs.pages import PAGES, blocks
from tests.docs.project import (
    add_files,
    assert_documented_output,
    run_code,
    run_commands,
    start,
)
from tests.ports import claim_port
from tests.races.waiting import until

pytestmark = pytest.mark.extended

WORKER = ("manage.py", "vtrr_worker", "--concurrency", "4")


def follow(project, recipe, port=8000):
    add_files(project, f"recipes/{recipe}")
    [commands] = blocks(f"recipes/{recipe}", "console")
    return run_commands(project, commands.replace(":8000/", f":{port}/"))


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
        '<progress value="1" max="2"></progress> 2',
        '<progress value="2" max="2"></progress> None',
        "404",
    ]


def test_webhooks(project):
    port = claim_port()
    output = follow(project, "webhooks", port)
    assert_documented_output("recipes/webhooks", output)
    assert "Event 2" not in output
    with start(project, "manage.py", "runserver", "--noreload", str(port)) as server:
        server.wait_for("Starting")
        with start(project, *WORKER):
            server.wait_for("Received 3")
        assert re.findall(r"Received (\d)", server.out) == ["1", "2", "3"]


def test_one_per_document(project):
    follow(project, "one-per-document")
    with start(project, *WORKER) as worker:
        until(lambda: worker.out.count("Finished") == 2, "both jobs")
        assert re.findall("Started|Finished", worker.out) == ["Started", "Finished"] * 2
    output = run_code(
        project,
        """
time.sleep = lambda seconds: None
document = Document.objects.create()
crashed = edit_document.enqueue(document.pk, "crop", partition_key="globex", delay=3600)
Document.objects.filter(pk=document.pk).update(locked_by=crashed)
edit_document.enqueue(document.pk, "stamp", partition_key="globex")
assert run_jobs().snoozed == 1
queue.cancel([crashed])
run_jobs(skip_delays=True)
assert Document.objects.get(pk=document.pk).locked_by == ""
""",
    )
    assert output.count("Started to stamp") == 1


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
from datetime import UTC, time
Report.objects.update(time=(timezone.now() - timezone.timedelta(hours=1)).time())
Report.objects.update(next_run=timezone.now())
edited = Report.objects.create(tenant="globex", time=time(0))
edited.time, edited.zone = time(9), "Asia/Tokyo"
edited.save()
assert edited.next_run.astimezone(UTC).time() == time(0)
for _ in range(2):
    fire_schedule("reports")
    run_jobs()
""",
    )
    assert_documented_output("recipes/customer-schedules", output)
    assert output.count("to acme") == 1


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
    assert output.count("Rebuilt") == 100


def test_colleagues(project):
    converted = re.findall(r"Converting .*", follow(project, "colleagues"))
    [expected] = blocks("recipes/colleagues", "text")
    assert (converted[:3], len(converted)) == (expected.splitlines(), 101)


def test_every_recipe_is_followed():
    recipes = [page.removeprefix("recipes/") for page in PAGES if page.startswith("recipes/")]
    assert [one for one in recipes if f"test_{one.replace('-', '_')}" not in globals()] == []
