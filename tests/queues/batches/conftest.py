import pytest

from tests.queues.batches.helpers import Tasks


@pytest.fixture
def tasks(make_queue):
    return Tasks(make_queue(RETRY=None))
