import pytest

pytestmark = [pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning")]


@pytest.fixture
def queue(make_queue):
    return make_queue(RETRY={"base_delay": 0, "jitter": False})
