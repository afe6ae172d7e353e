"""Run all of schemathesis's checks against ``vtrr_serve``."""

import pytest

from tests import services
from tests.api.fuzzing import STRESS, configured, expect_no_problem
from tests.api.signing import SECRET

pytestmark = [
    pytest.mark.extended,
    # Hypothesis sometimes describes its own strategy for the recursive type of arguments.
    pytest.mark.filterwarnings("ignore:Generating overly large repr"),
]


@pytest.fixture
def check(store, make_queue, serve, settings):
    if not store.shared:
        services.need("redis")
    name = make_queue(RECLAIM_INTERVAL=0.1).name

    def run(**options):
        config = configured(name, **options)
        server = serve("--threads", "2", vtrr={**settings.VTRR, "SECRET": SECRET}, max_wait=0.05)
        expect_no_problem(server.address, config)

    return run


@pytest.mark.stores("redis", slow=["sqlite", *(["postgres", "mariadb"] if STRESS else [])])
def test_with_the_secret(check, store):
    # Boundary values mostly test validation, which doesn't depend on the store.
    check(auth=True, small=store.name != "sqlite" and not STRESS)


@pytest.mark.stores("sqlite")
def test_without_credentials(check):
    check(auth=False, small=not STRESS)
