import pytest

pytestmark = [pytest.mark.server_side_binding]
