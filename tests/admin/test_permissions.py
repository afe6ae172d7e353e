"""Permissions, CSRF protection and redaction on every page and action."""

from decimal import Decimal

import pytest
from django.contrib.auth.models import Permission
from django.test import Client

from tests.admin.helpers import (
    BULK_ACTIONS,
    COMPLETED,
    FAILED,
    JSON,
    PERMISSIONS,
    QUEUE_ACTIONS,
    QUEUES,
    RUN,
    TASK,
    VIEW_PERMISSIONS,
    action_url,
    add,
    add_failed,
    add_retries,
    all_urls,
    choose,
    confirmation,
    fail_jobs,
    failed_ids,
    fill,
    form_data,
    get_page,
    history_url,
    ids,
    job_url,
    live_ids,
    log_in,
    logged,
    messages,
    parse,
    post_forms,
    queue_url,
    start,
)
from tests.contract.jobs import put
from tests.queues.batches.helpers import Tasks
from vtrr_django.admin.queues.actions import ACTION_PERMISSIONS
from vtrr_django.models import (
    CompletedJob,
    FailedJob,
)
from vtrr_django.tasks.validation import new_jobs

pytestmark = pytest.mark.stores("sqlite")


def redirects_to_login(response):
    return response.status_code == 302 and response.url.startswith("/admin/login/")


@pytest.fixture
def outsiders(staff):
    """Clients that may not enter the admin: anonymous, not staff, and inactive."""
    return [Client(), staff(*PERMISSIONS, is_staff=False), staff(*PERMISSIONS, is_active=False)]


@pytest.mark.extended
def test_pages_need_a_staff_login(queue, outsiders):
    fill(queue)
    urls = [*all_urls(queue), RUN, f"{RUN}1/", *(action_url(queue, one) for one in QUEUE_ACTIONS)]
    for client in outsiders:
        for url in urls:
            assert redirects_to_login(client.get(url)), url
            assert redirects_to_login(client.post(url, {"action": "requeue"})), url


@pytest.mark.extended
@pytest.mark.parametrize("base", [QUEUES, FAILED, COMPLETED])
def test_view_permission_is_required_and_offers_no_actions(queue, staff, base):
    fill(queue)
    permission = f"view_{base.split('/')[-2]}"
    viewer, other = staff(permission, "see_payloads"), staff(*PERMISSIONS - {permission})
    forbidden = tuple({QUEUES, FAILED, COMPLETED} - {base})

    for url in [url for url in all_urls(queue) if url.startswith(base)]:
        assert other.get(url).status_code == 403, url
        page = get_page(viewer, url)
        assert post_forms(page) == page.select("form input", type="checkbox") == [], url
        assert not [one for one in page.urls if "purge" in one or one.startswith(forbidden)], url
    assert base in get_page(viewer, "/admin/").urls
    assert base not in get_page(other, "/admin/").urls


def test_queue_names_are_not_revealed_without_permission(queue, staff):
    client = staff("see_payloads")
    for name in (queue.name, "no-such-queue"):
        assert client.get(f"{QUEUES}{name}/change/").status_code == 403


@pytest.mark.extended
def test_even_superusers_cannot_add_change_or_delete_rows(alias, root):
    for model, base in ((FailedJob, FAILED), (CompletedJob, COMPLETED)):
        [row] = add(model, alias, "one")
        for url in (f"{base}add/", history_url(row, "delete")):
            assert root.get(url).status_code == root.post(url, {"post": "yes"}).status_code == 403
        assert root.post(history_url(row), {"reason": "x", "_save": "Save"}).status_code == 403
        root.post(base, {"action": "delete_selected", "_selected_action": row.pk, "post": "yes"})
        assert model.objects.count() == 1
    urls = get_page(root, "/admin/").urls
    assert not {f"{base}add/" for base in (QUEUES, FAILED, COMPLETED)} & set(urls)


def test_every_queue_action_is_tested():
    assert set(QUEUE_ACTIONS) == {
        *ACTION_PERMISSIONS,
        "configure",
        "purge",
        "purge_task",
        "run_now",
    }


@pytest.mark.extended
@pytest.mark.parametrize(("action", "permission"), QUEUE_ACTIONS.items())
def test_queue_action_needs_permission_post_and_csrf_token(store, queue, staff, action, permission):
    def state():
        paused = queue.depth().paused, queue.paused_tasks()
        return queue.partitions(), failed_ids(), live_ids(), paused

    retries = add_retries(queue, "acme") if action == "run_now" else []
    job_ids = fail_jobs(queue, 1) + put(queue.engine, "acme", "acme", task_name=TASK)
    queue.lease(1, "crashed")
    store.lapse(queue.name, "crashed")
    if action == "resume":
        queue.pause("acme")
    if action == "resume_task":
        queue.pause_task(TASK)
    if action == "cancel_batch":
        job_ids = Tasks(queue).batch("ok")[0]
    job_ids = retries or job_ids
    data = {"partition": "acme", "share": 5, "limit": 5, "rate": "5/s", "id": job_ids}
    data = form_data(staff(*PERMISSIONS), queue, action, task=TASK, **data)
    url, before = action_url(queue, action), state()

    for missing in (permission, "view_queuestate"):
        client = staff(*PERMISSIONS - {missing})
        assert client.post(url, data).status_code == client.get(url).status_code == 403
    client = staff(permission, "view_queuestate")
    for method in (client.get, client.put, client.delete):
        assert method(url.partition("?")[0], query_params=data).status_code == (
            200 if "purge" in action else 302
        )
    assert log_in(client.user, enforce_csrf_checks=True).post(url, data).status_code == 403
    assert (state(), logged()) == (before, [])

    assert client.post(url, data).status_code == 302
    assert state() != before
    assert len(logged(user=client.user)) == 1


@pytest.mark.extended
@pytest.mark.parametrize("permission", ["steer_queues", "requeue_jobs", "purge_queues"])
def test_each_permission_shows_its_own_buttons(queue, staff, permission):
    [failed], [ready, _] = fail_jobs(queue, 1), put(queue.engine, "acme", "globex")
    queue.pause("globex")
    client = staff("view_queuestate", permission)

    for url, actions in {
        QUEUES: {"pause", "reclaim", "requeue", "purge"},
        queue_url(queue): {"pause", "resume", "reclaim", "requeue", "purge"},
        queue_url(queue, "partition", key="acme"): {"pause", "configure", "purge"},
        queue_url(queue, "jobs", "ready"): {"cancel"},
        job_url(queue, ready): {"cancel"},
        job_url(queue, failed): {"requeue"},
    }.items():
        page = get_page(client, url)
        targets = " ".join([*page.urls, *(form["action"] for form in post_forms(page))])
        for confirmed in ("requeue", "cancel"):
            targets = targets.replace(queue_url(queue, confirmed), action_url(queue, confirmed))
        shown = {one for one in QUEUE_ACTIONS if action_url(queue, one) in targets}
        assert shown == {one for one in actions if QUEUE_ACTIONS[one] == permission}, url


@pytest.mark.extended
@pytest.mark.parametrize("missing", ["view_failedjob", "requeue_jobs"])
def test_every_step_of_a_bulk_action_needs_permission(alias, staff, small_chunks, missing):
    rows, client = add_failed(alias, "one", 3), staff(*PERMISSIONS)
    data, url = confirmation(client, "discard"), start(client, "copy").url
    client.user.user_permissions.remove(Permission.objects.get(codename=missing))
    before = live_ids(), logged()

    for action in BULK_ACTIONS:
        assert choose(client, action).status_code == 403
        for form in ({"action": action}, {"action": ["", action], "index": 1}):
            for target in (FAILED, history_url(rows[0])):
                response = client.post(target, form | {"_selected_action": rows[0].pk})
                assert response.status_code == 403
    for stop in ({}, {"stop": "1"}):
        assert client.post(RUN, data | stop).status_code == 403
        assert client.post(url, stop).status_code == 403
    assert client.get(url).status_code == 403

    assert (failed_ids(), live_ids(), logged()) == (ids(rows), *before)


@pytest.mark.extended
def test_every_step_of_a_bulk_action_needs_a_csrf_token(alias, root, small_chunks):
    [row, *_] = add_failed(alias, "one", 3)
    client = log_in(root.user, enforce_csrf_checks=True)

    def post(form, **fields):
        url, data = form["action"], form.fields | fields
        assert client.post(url, data | {"csrfmiddlewaretoken": ""}).status_code == 403
        return client.post(url, data)

    data = get_page(client, history_url(row)).one("#content form").fields | {"action": "discard"}
    for url in (history_url(row), FAILED):
        assert client.post(url, data | {"csrfmiddlewaretoken": ""}).status_code == 403
    [form] = post_forms(parse(client.post(FAILED, data | {"select_across": 1})))
    [form] = post_forms(get_page(client, post(form).url))
    assert client.post(form["action"], headers=JSON).status_code == 403
    assert messages(post(form)) == [("success", 3)]


def test_action_does_not_redirect_to_another_site(queue, root):
    for target in ("https://evil.example/", "//evil.example", "javascript:alert(1)", "x" * 3000):
        url, query = action_url(queue, "pause"), {"from": target}
        assert root.post(url, {"next": target}, query_params=query).url == queue_url(queue)
        assert root.get(url, query).url == QUEUES


def test_arguments_and_error_messages_need_permission(queue, staff, caplog):
    fill(queue, reason="CANARY", payload='{"args": ["CANARY"], "kwargs": {"key": "CANARY"}}')
    FailedJob.objects.update(traceback="CANARY")
    client = staff(*PERMISSIONS - {"see_payloads"})
    caplog.clear()
    caplog.set_level("DEBUG", "vtrr_django")

    for url in all_urls(queue):
        page = get_page(client, url)
        assert "CANARY" not in page.html, url
        if url == FAILED or "/job/" in url or "/change/" in url:
            assert "builtins.ValueError" in page.text, url
    assert "CANARY" not in parse(choose(client, "copy", rows=FailedJob.objects.all())).html
    assert "CANARY" not in caplog.text


@pytest.mark.extended
def test_with_permission_arguments_are_shown_redacted(queue, staff, settings):
    def redact(task_name, args, kwargs):
        return args, kwargs | {"password": "***"}

    settings.VTRR = settings.VTRR | {"REDACT": redact, "SECRET": "CANARY-secret"}
    fill(queue, payload='{"args": [17], "kwargs": {"password": "CANARY"}}')
    client = staff(*VIEW_PERMISSIONS, "see_payloads")

    for url in all_urls(queue):
        page = get_page(client, url)
        assert "CANARY" not in page.html, url
        is_job_page = "/job/" in url or "/change/" in url
        assert ('"password": "***"' in page.text) == is_job_page, url
        assert ("no such file" in page.text) == (
            is_job_page or url.endswith((FAILED, "/tasks/", "/search/?partition=acme"))
        ), url


@pytest.mark.extended
def test_typed_arguments_and_context_are_redacted_and_need_the_permission(queue, staff, settings):
    def redact(task_name, args, kwargs):
        kwargs = {key: "***" if key == "ip" else value for key, value in kwargs.items()}
        return ["***" if isinstance(arg, str) else arg for arg in args], kwargs

    context = {"request_id": "req-17", "ip": "CANARY", "structlog": {"ip": "CANARY"}}
    [job] = new_jobs(
        [{"task": "t", "args": [Decimal(8675309)], "expires": 7200}], max_bytes=999, context=context
    )
    fill(queue, payload=job.payload)
    job_pages = [url for url in all_urls(queue) if "/job/" in url or "/change/" in url]
    without, allowed = staff(*VIEW_PERMISSIONS), staff(*VIEW_PERMISSIONS, "see_payloads")
    assert "decimal" not in get_page(allowed, job_pages[0]).text
    settings.VTRR = settings.VTRR | {"REDACT": redact}

    for url in job_pages:
        hidden, shown = get_page(without, url), get_page(allowed, url)
        assert ("req-17" in hidden.html, "req-17" in shown.html) == (False, True), url
        assert "Expires at" in hidden.text, url
        assert "CANARY" not in shown.html, url
        assert "8675309" not in shown.html, url


@pytest.mark.extended
def test_filters_and_search_cannot_probe_hidden_fields(alias, root):
    payload = '{"args": ["CANARY"], "kwargs": {}}'
    hidden = dict.fromkeys(("traceback", "worker_id"), "CANARY")
    [row] = add_failed(alias, "one", payload=payload, **hidden)

    for lookup in (
        *("payload", "payload__contains", "reason__startswith", "traceback__regex"),
        *("id__gt", "seq__in", "error_class__contains"),
    ):
        assert root.get(FAILED, {lookup: "CANARY"}).status_code == 400
        assert choose(root, "discard", f"?{lookup}=CANARY").status_code == 400
    for term in ("CANARY", "can"):
        assert row.id not in get_page(root, f"{FAILED}?q={term}").html
