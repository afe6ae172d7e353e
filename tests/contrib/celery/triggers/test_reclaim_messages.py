"""Beat's reclaim messages don't pile up in a Redis broker."""

import json
from datetime import UTC, datetime, timedelta

import pytest
from celery import Celery
from celery.beat import Scheduler

from vtrr_django.contrib.celery import VTRRQueue

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("prefix", ["", "site:"])
def test_beat_deletes_only_its_own_expired_messages(own_redis, prefix):
    server = own_redis()
    with server.client() as client, Celery(broker=server.url(), set_as_current=False) as app:
        app.conf.broker_transport_options = {"global_keyprefix": prefix}
        app.conf.update(timezone="Asia/Tokyo", enable_utc=False)
        vtrr = VTRRQueue(client, app, name="piling", celery_queue="jobs", reclaim_interval=600)
        vtrr.task(lambda self: None, name="piling")
        name, past = "vtrr_queue.reclaim.piling", datetime.now(UTC) - timedelta(seconds=1)
        for task, expires in [
            (name, past),
            ("other", past),
            (name, 600),
            (name, None),
            (name, past),
        ]:
            app.send_task(task, queue="jobs", priority=9, expires=expires)

        beat = Scheduler(app)
        beat.apply_async(beat.schedule[name], producer=beat.producer)
        beat.connection.release()

        waiting = map(json.loads, client.lrange(f"{prefix}jobs\x06\x169", 0, -1))
        assert [one["headers"]["task"] for one in waiting] == [name, name, name, "other"]
