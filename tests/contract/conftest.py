import pytest

pytestmark = [
    pytest.mark.all_versions,
    pytest.mark.psycopg2,
    pytest.mark.server_side_binding,
    pytest.mark.quick_stores("redis"),
]
