"""Workers and senders whose database connections go silent."""

from pathlib import Path

import pytest

from tests import launcher
from tests.contrib.celery.fair.project import tasks
from tests.contrib.celery.fair.project.plan import PROJECT
from tests.contrib.celery.fair.site import COMPLETED
from tests.relay import Relay

SENDER = f"""
import os, sys
from {PROJECT}.celery import app
from tests.races.waiting import until
app.send_task("before")
print("connected", flush=True)
until(lambda: os.path.exists(sys.argv[1]), "the flag")
app.send_task("during")
app.send_task("after")
"""


@pytest.mark.extended
@pytest.mark.stores("postgres", slow=["mariadb"])
def test_it_reconnects(store, open_site, monkeypatch):
    with Relay.to_service(store.name) as relay, open_site(store.name, "redis") as site:
        for name, value in relay.environment.items():
            monkeypatch.setenv(name, value)
        worker = site.start_worker("prefork")
        tasks.work.apply_async(
            ["before", ["query later", store.alias, flag := site.flag()]], time_limit=8
        )
        site.recorded("connected", store.alias, 1)
        relay.silence()
        Path(flag).touch()
        tasks.work.delay("after")
        assert site.outcomes(2) == ["TimeLimitExceeded", COMPLETED]
        assert "no reply" in worker.err


@pytest.mark.extended
@pytest.mark.stores("postgres", slow=["mariadb"])
def test_a_sender_reconnects(store, open_site):
    with Relay.to_service(store.name) as relay, open_site(store.name) as site:
        env = site.environment() | relay.environment
        with launcher.start("-c", SENDER, flag := site.flag(), env=env) as sender:
            sender.wait_for("connected")
            relay.silence()
            Path(flag).touch()
            assert sender.end().status == 0, sender.err
        names = sorted(job.task_name for job in site.queue.jobs("ready").jobs)
        assert names == ["after", "before", "during"]
