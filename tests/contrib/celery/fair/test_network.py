"""A worker whose database connections go silent."""

from pathlib import Path

import pytest

from tests.contrib.celery.fair.project import tasks
from tests.contrib.celery.fair.site import COMPLETED
from tests.relay import Relay


@pytest.mark.extended
@pytest.mark.stores("postgres", slow=["mariadb"])
def test_it_reconnects(store, open_site, monkeypatch):
    with Relay.to_service(store.name) as relay, open_site(store.name, "redis") as site:
        for name, value in relay.environment.items():
            monkeypatch.setenv(name, value)
        worker = site.start_worker("prefork")
        tasks.work.delay("before", ["query later", store.alias, flag := site.flag()])
        site.recorded("connected", store.alias, 1)
        relay.silence()
        Path(flag).touch()
        tasks.work.delay("after")
        assert site.outcomes(2) == ["NoReply", COMPLETED]
        assert "no reply" in worker.err
