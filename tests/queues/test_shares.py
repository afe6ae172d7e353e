"""When a queue reads the ``SHARES`` setting, and what happens if that fails."""

from __future__ import annotations

from typing import Any

import pytest

from tests.contract.stores import SQL_STORES
from tests.races.roles import Note
from vtrr_django import ConfigurationError
from vtrr_django.models import Partition


@pytest.mark.stores(*SQL_STORES)
def test_a_share_that_cannot_be_asked_in_the_midst_of_a_lease_is_logged(store, make_queue, caplog):
    shares = {"acme": 5.0, "globex": 2.0}
    queue = make_queue(SHARES=lambda key: shares[key])
    for key in ("acme", "globex"):
        queue.publish(Note(), partition_key=key)
        # As a crash leaves it, between the commit of a job and what follows it.
        Partition.objects.using(store.alias).filter(queue=queue.name, partition_key=key).delete()
        share = shares.pop(key) if key == "globex" else shares[key]
        assert [job.partition_key for job in queue.lease()] == [key]
        [found] = queue.partitions(key)
        assert found.share == (1.0 if key == "globex" else share)
    [told] = [one.getMessage() for one in caplog.records if one.name == "vtrr_django.queue"]
    assert "globex" in told


@pytest.mark.stores("sqlite", "redis")
@pytest.mark.parametrize("said", [ZeroDivisionError("secret"), "seven", float("nan")])
def test_shares_that_cannot_be_asked_keep_nobody_from_steering(make_queue, said):
    broken = True

    def share_of(partition_key: str) -> Any:
        if broken and isinstance(said, Exception):
            raise said
        return said if broken else 3.0

    def standing() -> tuple[float, int | None, bool]:
        [one] = queue.partitions("acme")
        return one.share, one.limit, one.paused

    queue = make_queue(SHARES=share_of)
    queue.pause("acme")
    assert standing() == (1.0, None, True)
    queue.set_partition("acme", limit=2)
    queue.set_partition("acme", share=5)
    queue.resume("acme")
    assert standing() == (5.0, 2, False)
    queue.set_partition("acme", share=None)
    assert standing() == (1.0, 2, False)
    broken = False
    queue.publish(Note(), partition_key="acme")
    assert standing() == (3.0, 2, False), "an enqueue asks anew"
    broken = True
    queue.pause("acme")
    assert standing() == (3.0, 2, True), "what was declared is kept"
    if isinstance(said, Exception):
        with pytest.raises(ConfigurationError, match=r"SHARES.*ZeroDivisionError.*acme") as caught:
            queue.publish(Note(), partition_key="acme")
        assert "secret" not in str(caught.value)


@pytest.mark.stores("sqlite", "redis")
@pytest.mark.parametrize(("key", "limit"), [("gold", 2), ("", None)])
def test_a_tenant_has_its_declared_share_before_its_first_job(make_queue, key, limit):
    queue = make_queue(SHARES={key: 3.0})
    if limit:
        queue.set_partition(key, limit=limit)
    queue.pause(key)
    assert [(one.share, one.limit, one.paused) for one in queue.partitions()] == [
        (3.0, limit, True)
    ]
