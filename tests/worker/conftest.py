import pytest

from tests.worker.fakes import BlockedJob, MemorySource


@pytest.fixture
def source():
    """A queue in memory. Its default task does nothing, unless the test replaces it."""
    source = MemorySource()
    source.task(lambda context: None)
    return source


@pytest.fixture
def blocked():
    job = BlockedJob()
    yield job
    job.go.set()
