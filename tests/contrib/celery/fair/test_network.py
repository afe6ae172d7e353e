"""A worker whose database connections go silent."""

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
        tasks.work.delay("before")
        site.history(1)
        relay.silence()
        tasks.work.delay("after")
        assert site.outcomes(2) == [COMPLETED] * 2
        assert "no reply" in worker.err
