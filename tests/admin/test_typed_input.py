"""Numbers, keys and search terms as they are typed or pasted."""

import pytest
from django.utils import translation

from tests.admin.helpers import (
    FAILED,
    action_url,
    add_failed,
    error_message,
    get_page,
    queue_url,
    submit,
    tenant_stats,
)
from tests.contract.jobs import put
from vtrr_django.admin.markup import plain_name

pytestmark = pytest.mark.stores("sqlite")


@pytest.mark.parametrize(("language", "ambiguous"), [("en", "1,500"), ("de", "1.500")])
def test_share(queue, root, settings, language, ambiguous):
    settings.LANGUAGE_CODE, settings.USE_THOUSAND_SEPARATOR = language, True

    def post(share):
        return root.post(action_url(queue, "share"), {"partition": "acme", "share": share})

    with translation.override(language):
        assert "Write 1500" in error_message(post(ambiguous))
        post("1,5")
        assert tenant_stats(queue).share == 1.5
        post("1,1250")
        page = get_page(root, queue_url(queue, "partition", key="acme"))
        post("2")
        submit(root, page, "share")
        assert tenant_stats(queue).share == 1.125


def test_spaces_around_a_tenant_key(queue, root, limits):
    _, plain, padded = put(queue.engine, "a", "acme", "acme ")
    limits(tenants=1)

    for typed, job_id, shown in (("\tacme ", plain, "acme"), ("acme ", padded, "acme␣")):
        jobs = get_page(root, queue_url(queue, "jobs", "ready", partition=typed))
        assert jobs.texts(".vtrr-id") == [job_id]
        tenants = get_page(root, queue_url(queue, q=typed)).texts("#partitions tbody th")
        assert tenants[0].replace(" ", "") == shown


def test_mistyped_tenant_key(queue, root):
    put(queue.engine, "acme")

    for url in (
        queue_url(queue, q="Acme"),
        queue_url(queue, "partition", key="acme "),
        queue_url(queue, "jobs", "ready", partition="acem"),
    ):
        assert f"Did you mean “{plain_name('acme')}”?" in get_page(root, url).html
    known = get_page(root, queue_url(queue, "jobs", "leased", partition="acme"))
    assert not known.select(".vtrr-note")


def test_spaces_around_a_history_search(queue, root):
    [row] = add_failed("default", queue.name, msg_id="m-1")

    for term in (row.id, "m-1", "acme", "upload", "Broken"):
        assert row.id in get_page(root, f"{FAILED}?q=+{term}%09").one("#result_list").text
