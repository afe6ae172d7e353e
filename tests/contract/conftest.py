import pytest

pytestmark = [pytest.mark.all_versions, pytest.mark.server_side_binding]
