"""Display names from the TENANT_NAMES setting."""

import json
from uuid import UUID

import pytest
from django.contrib.auth.models import Group

from tests.admin.helpers import (
    FAILED,
    QUEUES,
    action_url,
    add_retries,
    all_urls,
    choose,
    fill,
    get_page,
    logged,
    parse,
    queue_url,
)
from tests.contract.jobs import put
from vtrr_django.admin.tenant_names import TenantNames
from vtrr_django.models import QueueSample

pytestmark = pytest.mark.stores("sqlite")

NAME = '"><img onerror=x>{0}%s'  # parse() fails if this is not escaped.
NAMES = {1: "Acme", UUID(int=2): "Globex", "3": None, "4": "4"}


@pytest.fixture
def use_names(queue, settings):
    def use(source):
        settings.VTRR = settings.VTRR | {"TENANT_NAMES": source}

    return use


def tenants(client, queue, **query):
    page = get_page(client, queue_url(queue, **query))
    return [cell.texts("bdi") for cell in page.select("#partitions tbody th")]


@pytest.mark.extended
def test_every_page_shows_names_and_keys_with_one_call(queue, root, use_names):
    key, calls = "987654", []
    Group.objects.create(pk=key, name=NAME)
    add_retries(queue, key)
    fill(queue, key)
    urls = [url for url in all_urls(queue) if not url.endswith((QUEUES, "/history/"))]
    put(queue.engine, "")
    QueueSample.objects.update(ready=1, waiting=f'{{"{key}": 1}}')
    use_names(lambda keys: calls.append(keys) or Group.objects.in_bulk(keys))

    def check(text):
        assert calls == [[key]]
        assert text.count(NAME) >= text.count(key) > 0, text  # Charts show only the name.
        calls.clear()

    root.post(action_url(queue, "pause"), {"partition": key})
    check(*logged())
    check(parse(choose(root, "copy", f"?partition={key}")).text)
    for url in [
        *urls,
        *(queue_url(queue, page, key=key) for page in ("partition", "purge")),
        queue_url(queue, q="img"),
        f"{FAILED}?partition={key}",
    ]:
        check(get_page(root, url).text)


def test_chart_labels_are_short_but_distinct(use_names):
    uuids = ["aaaaaaaa-0000-4000-8000-000000000001", *(str(UUID(int=n)) for n in (1, 2))]
    use_names({"1": "Acme", "2": "Twin", "3": "Twin"})
    names = TenantNames(keys := [*"1234", *uuids])
    labels = ["Acme", "Twin (2)", "Twin (3)", "4", "aaaaaaaa…", *uuids[1:]]
    assert [names.short(key) for key in keys] == labels


def test_names_from_a_mapping_are_shown_and_searched(queue, root, use_names):
    uuid = str(UUID(int=2))
    put(queue.engine, "", uuid, *"1345")
    use_names(f"{__name__}.NAMES")

    empty, *others = tenants(root, queue)
    assert empty[1] == '""'
    assert others == [["Globex", uuid], ["Acme", "1"], ["3"], ["4"], ["5"]]
    assert tenants(root, queue, q="CME") == [["Acme", "1"]]


def test_only_the_tenants_on_the_page_are_looked_up(queue, root, use_names):
    calls = []
    put(queue.engine, *(f"t{n:02}" for n in range(51)))
    queue.pause("t07")
    QueueSample.objects.all().delete()
    minute = queue.depth().now.replace(second=0, microsecond=0)
    charted = dict.fromkeys("abcdef", 10)
    QueueSample.objects.create(queue=queue.name, at=minute, ready=60, waiting=json.dumps(charted))
    use_names(lambda keys: calls.append(sorted(keys)) or {})

    get_page(root, queue_url(queue, p=2))

    assert calls == [[*charted, "t07", "t50"]]


@pytest.mark.parametrize("source", [lambda keys: 1 / 0, list], ids=["raises", "returns a list"])
def test_broken_callable_is_logged_and_keys_are_shown(queue, root, use_names, caplog, source):
    put(queue.engine, "acme")
    use_names(source)

    assert tenants(root, queue) == [["acme"]]
    [record] = [one for one in caplog.records if "TENANT_NAMES" in one.getMessage()]
    assert record.exc_info
