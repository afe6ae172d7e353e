import pytest

from vtrr_django.execution.yielding import Slice

pytestmark = [pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning")]


@pytest.fixture
def queue(make_queue):
    return make_queue(RETRY={"base_delay": 0, "jitter": False})


@pytest.fixture
def busy(monkeypatch):
    """Ask jobs to yield before every step and item. Unlike ``interrupt=True``, this fails none."""
    monkeypatch.setattr(Slice, "_why_yield", lambda self, now: "Its worker is busy.")
