"""The timestamps of live jobs in dumps and filters, with and without ``USE_TZ``."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest
from django.core import serializers
from django.forms import model_to_dict
from django.test import override_settings
from django.utils import timezone

from tests.contract.stores import SQL_STORES
from tests.races.roles import Note
from vtrr_django.models import Job


@pytest.fixture
def queue(make_queue):
    return make_queue(RETRY=None)


@pytest.mark.stores(*SQL_STORES)
@pytest.mark.parametrize("form", ["json", "jsonl", "xml"])
def test_live_jobs_survive_dumpdata_and_loaddata(store, queue, form):
    queue.publish(Note())
    rows = Job.objects.using(store.alias).filter(queue=queue.name)
    [before] = rows
    text = serializers.serialize(form, rows)
    rows.delete()
    for loaded in serializers.deserialize(form, text):
        loaded.save(using=store.alias)
    [after] = rows.all()
    assert before.created_at == after.created_at == model_to_dict(after)["created_at"]
    assert (after.claimed_at, after.lease_expires_at) == (None, before.lease_expires_at)
    assert len(queue.lease()) == 1


@pytest.mark.stores(*SQL_STORES)
@pytest.mark.parametrize("use_tz", [True, False])
def test_live_jobs_can_be_filtered_by_time(store, queue, use_tz):
    queue.publish(Note())
    with override_settings(USE_TZ=use_tz, TIME_ZONE="Europe/Berlin"):
        rows = Job.objects.using(store.alias).filter(queue=queue.name)
        soon = timezone.now() + timedelta(minutes=5)
        assert rows.filter(created_at__lte=soon, created_at__gte="2020-01-01 00:00").count() == 1
        assert rows.filter(created_at__gt=soon).count() == 0


@pytest.mark.stores("sqlite", "redis")
def test_without_time_zones_a_naive_time_is_the_projects(queue, store):
    with override_settings(USE_TZ=False, TIME_ZONE="UTC"):
        queue.publish(Note(), scheduled_at=timezone.now() + timedelta(hours=1))
    [row] = store.live(queue.name).values()
    assert timedelta(minutes=59) < row["scheduled_at"] - datetime.now(UTC) < timedelta(minutes=61)
