import pytest

from tests.testing.site import Site

pytestmark = [pytest.mark.all_versions]


@pytest.fixture
def site(disposable_redis, tmp_path):
    return Site(tmp_path, disposable_redis)
