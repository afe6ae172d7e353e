"""Custom admin sites and model admins decide who may enter and who may view."""

from types import ModuleType

import pytest
from django.contrib import admin
from django.test import Client, override_settings
from django.urls import path

from tests.admin.helpers import (
    COMPLETED,
    FAILED,
    PERMISSIONS,
    QUEUE_ACTIONS,
    QUEUES,
    VIEW_PERMISSIONS,
    action_url,
    add,
    add_failed,
    all_urls,
    fail_jobs,
    fill,
    get_page,
    history_url,
    job_url,
    live_ids,
    parse,
    post_forms,
    queue_url,
    submit,
)
from tests.docs.pages import example
from vtrr_django.admin.history import CompletedJobAdmin, FailedJobAdmin
from vtrr_django.admin.queues import QueueStateAdmin
from vtrr_django.models import (
    CompletedJob,
    FailedJob,
    QueueState,
)

pytestmark = [pytest.mark.extended, pytest.mark.stores("sqlite")]


class OpenSite(admin.AdminSite):
    def has_permission(self, request):
        return request.user.is_active


class ViewByName:
    def has_view_permission(self, request, obj=None):
        return request.user.first_name == "viewer"


open_site, custom, minimal = OpenSite("open"), admin.AdminSite("custom"), admin.AdminSite("minimal")
open_site.register(QueueState, QueueStateAdmin)
open_site.register(FailedJob, FailedJobAdmin)
open_site.register(CompletedJob, CompletedJobAdmin)
custom.register(QueueState, type("CustomQueueAdmin", (ViewByName, QueueStateAdmin), {}))
custom.register(FailedJob, type("CustomFailedAdmin", (ViewByName, FailedJobAdmin), {}))
custom.register(CompletedJob, CompletedJobAdmin)
minimal.register(FailedJob, FailedJobAdmin)
queues_only = admin.AdminSite("queues")
queues_only.register(QueueState, QueueStateAdmin)

SITES = (admin.site, open_site, custom, minimal, queues_only)
urlpatterns = [path(f"{site.name}/", site.urls) for site in SITES]


@pytest.fixture(autouse=True, scope="module")
def _urls():
    with override_settings(ROOT_URLCONF=__name__):
        yield


def on(site, url):
    return url.replace("admin", site.name, 1)


def test_site_decides_who_may_enter(queue, staff):
    fill(queue)
    allowed, denied = staff(*PERMISSIONS, is_staff=False), staff(is_staff=False)

    for url in all_urls(queue):
        assert '"/admin/' not in get_page(allowed, on(open_site, url)).html, url
        assert denied.get(on(open_site, url)).status_code == 403, url
    index = get_page(allowed, "/open/vtrr_django/")
    assert {on(open_site, url) for url in (QUEUES, FAILED, COMPLETED)} <= set(index.urls)
    assert post_forms(get_page(allowed, on(open_site, history_url(FailedJob.objects.get()))))


def test_actions_on_a_custom_site_need_their_permissions(queue, staff):
    allowed, denied = staff(*PERMISSIONS, is_staff=False), staff(*VIEW_PERMISSIONS, is_staff=False)

    for action in QUEUE_ACTIONS:
        url = on(open_site, action_url(queue, action))
        if action == "purge":  # It shows its confirmation again.
            assert on(open_site, queue_url(queue)) in parse(allowed.post(url)).urls
        else:
            assert allowed.post(url).url.startswith(on(open_site, queue_url(queue)))
        assert denied.post(url).status_code == 403
        assert Client().post(url).url.startswith("/open/login/")


def test_model_admin_decides_who_may_view_and_what_is_linked(queue, staff):
    fill(queue)
    viewer, other = staff(first_name="viewer"), staff(*PERMISSIONS)
    row = FailedJob.objects.get()

    links = {}
    for url in [url for url in all_urls(queue) if not url.startswith(COMPLETED)]:
        links[url] = get_page(viewer, on(custom, url)).urls
        assert not [link for link in links[url] if "completedjob" in link], url
        assert other.get(on(custom, url)).status_code == 403, url
    assert on(custom, f"{FAILED}?queue={queue.name}") in links[queue_url(queue)]
    assert on(custom, history_url(row)) in links[job_url(queue, row.id)]
    assert on(custom, queue_url(queue)) in links[history_url(row)]

    [child] = add(CompletedJob, "default", queue.name, parent_id=row.id)
    page = get_page(other, on(custom, history_url(child)))
    assert row.id in page.text
    assert not [url for url in page.urls if "queuestate" in url or "failedjob" in url]


def test_site_with_only_failed_jobs(alias, root):
    [parent] = add(CompletedJob, alias, "one")
    [row] = add_failed(alias, "one", parent_id=parent.id)
    base = on(minimal, FAILED)

    page = get_page(root, get_page(root, base).one("#result_list tbody a")["href"])
    assert parent.id in page.text
    assert '"/admin/' not in page.html

    response = root.post(base, {"action": "requeue", "_selected_action": row.pk})
    assert submit(root, parse(response)).url == base
    assert live_ids() == {row.id}
    assert root.get(page.url).url == base


def test_site_with_only_queues(queue, root):
    [job_id] = fail_jobs(queue, 1)
    for url in (QUEUES, queue_url(queue), job_url(queue, job_id)):
        assert '"/admin/' not in get_page(root, on(queues_only, url)).html


def test_documented_site(queue, root, settings):
    code = example("reference/admin", "site.register(")
    urlconf = ModuleType("urls")
    exec(code, vars(urlconf))  # noqa: S102 - the example from the documentation
    urlconf.urlpatterns = [path("admin/", urlconf.site.urls)]
    settings.ROOT_URLCONF = urlconf

    page = get_page(root, get_page(root, QUEUES).links[queue.name])

    for base in (FAILED, COMPLETED):
        assert f"{base}?queue={queue.name}" in page.urls
        get_page(root, base)
