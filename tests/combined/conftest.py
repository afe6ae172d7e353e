import pytest

from tests.combined.clock import Clock
from tests.queues.batches.helpers import Tasks

pytestmark = [pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning")]


@pytest.fixture
def tasks(make_queue):
    return Tasks(make_queue(RETRY=None, LEASE_SECONDS=3600))


@pytest.fixture
def clock():
    with Clock().installed() as clock:
        yield clock
