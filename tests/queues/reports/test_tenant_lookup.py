"""Recognizing mistyped tenant keys."""

from unittest.mock import Mock

import pytest

from tests.admin.helpers import add
from tests.contract.jobs import put
from vtrr_django.models import CompletedJob, FailedJob
from vtrr_django.queues.reports import tenant_lookup
from vtrr_django.queues.reports.tenant_lookup import UnknownTenant, check_tenant

pytestmark = pytest.mark.stores("sqlite")


@pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
def test_known_and_mistyped_keys(make_queue):
    queue = make_queue(SHARES={"declared": 2})
    put(queue.engine, "acme", "eBay", "1042", " padded")
    add(CompletedJob, queue.config.database, queue.name, partition_key="globex")
    add(FailedJob, queue.config.database, queue.name, partition_key="initech")
    queue.pause("upcoming")
    typos = {"acme ": "acme", "acem": "acme", "ebay": "eBay", "padded": " padded"}
    typos |= {"globx": "globex", "initech ": "initech", "declard": "declared"}
    typos |= {"Upcoming": "upcoming", " 1042": "1042"}

    for typo, key in typos.items():
        assert (check_tenant(queue, typo), check_tenant(queue, key)) == (UnknownTenant(key), None)
    for key in ("1041", "other", " ", "ß" * 255):
        assert check_tenant(queue, key) == UnknownTenant(None)


def test_tenant_without_history_is_known_from_statistics(make_queue):
    queue = make_queue(COMPLETED_RETENTION=0)
    put(queue.engine, "acme")
    queue.ack(queue.lease()[0])
    queue.measure()

    assert check_tenant(queue, "acme") is None


def test_many_tenants_are_not_listed(make_queue, monkeypatch):
    queue = make_queue()
    put(queue.engine, "acme", "globex")
    monkeypatch.setattr(tenant_lookup, "MAX_RANKED", 1)
    monkeypatch.setattr(queue, "partitions", Mock(wraps=queue.partitions))

    assert check_tenant(queue, "GLOBEX ") == UnknownTenant("globex")
    assert check_tenant(queue, "other") == UnknownTenant(None)
    assert all(call.args for call in queue.partitions.call_args_list)
