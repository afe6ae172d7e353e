from contextlib import ExitStack

import pytest

from tests.outages.site import Site

pytestmark = [pytest.mark.extended]


@pytest.fixture
def make_site(store, own_redis, tmp_path, settings):
    """Create a site whose history is in ``store``. The keywords are its queues' settings."""

    def make(runner, **queues):
        site = Site(runner, store.history_alias, tmp_path, own_redis(), stack)
        site.configure(settings, queues or {"uploads": {}})
        return site

    with ExitStack() as stack:
        yield make
