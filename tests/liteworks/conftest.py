import pytest

from tests.liteworks.programs import Programs

pytestmark = [pytest.mark.console_script]


@pytest.fixture
def programs(tmp_path):
    with Programs(tmp_path) as programs:
        yield programs
