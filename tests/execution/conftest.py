from tests.worker.conftest import blocked, source  # noqa: F401 - fixtures
