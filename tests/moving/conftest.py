import pytest

pytestmark = [pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning")]
