import pytest

pytestmark = [pytest.mark.all_versions]
