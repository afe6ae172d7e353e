from contextlib import ExitStack

import pytest

from tests.outages.site import Site
from vtrr_django.engines.shared import records
from vtrr_django.engines.shared import site as identity

pytestmark = [pytest.mark.extended]


@pytest.fixture
def make_site(store, own_redis, tmp_path, settings, monkeypatch):
    """Create a site whose history is in ``store``. The keywords are its queues' settings."""
    # That is the default database of the site's processes, and so must identify this one too.
    monkeypatch.setattr(identity, "DEFAULT_DB_ALIAS", store.history_alias)
    monkeypatch.setattr(identity, "_state", identity._State())
    # With records in another database, this process would make the workers rebuild the queue.
    monkeypatch.setattr(records, "DEFAULT_DB_ALIAS", store.history_alias)

    def make(runner, **queues):
        site = Site(runner, store.history_alias, tmp_path, own_redis(), stack)
        site.configure(settings, queues or {"uploads": {}})
        return site

    with ExitStack() as stack:
        yield make
