import pytest

from tests.batches.helpers import Tasks
from tests.queues.conftest import listen  # noqa: F401 - a fixture


@pytest.fixture
def tasks(make_queue):
    return Tasks(make_queue(RETRY=None))
