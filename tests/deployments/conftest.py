from contextlib import ExitStack

import pytest

from tests.deployments.site import Site


@pytest.fixture
def make_site(store, make_queue, own_redis, tmp_path, settings):
    if not store.shared:
        pytest.skip("Other processes cannot use fakeredis.")

    def make(runner, **config):
        if runner == "triggers":
            config["CELERY_QUEUE"] = "celery"
        queue = make_queue(RECLAIM_INTERVAL=1, **config)
        broker = own_redis().url() if runner in ("triggers", "fair") else ""
        env = Site.environment(settings.VTRR, runner=runner, folder=tmp_path, broker=broker)
        return Site(store, queue, runner, tmp_path, env, stack)

    with ExitStack() as stack:
        yield make
