"""What is missing is skipped, with a reason; in CI it fails."""

import pytest

from tests import services
from tests.contract.redis_store import FakeRedisEngine, RedisStore

MISSING = "no_such_package"


def package() -> None:
    services.need_package(MISSING)


def program() -> None:
    services.need_program("no-such-program")


def server() -> None:
    services.need("redis")


@pytest.fixture(autouse=True)
def _nothing_answers(monkeypatch):
    monkeypatch.setattr(services, "why_missing", lambda alias: f"no {alias}")
    monkeypatch.delenv("CI", raising=False)
    monkeypatch.delenv("VTRR_TEST_WITHOUT", raising=False)


@pytest.mark.parametrize("need", [package, program, server])
def test_what_is_missing(need, monkeypatch):
    with pytest.raises(pytest.skip.Exception, match="no "):
        need()
    monkeypatch.setenv("CI", "true")
    with pytest.raises(pytest.fail.Exception, match="CI is set, so this may not be skipped: no "):
        need()


@pytest.mark.parametrize(
    ("need", "name"), [(package, MISSING), (program, "no-such-program"), (server, "redis")]
)
def test_what_may_be_missing_in_ci_too(monkeypatch, need, name):
    monkeypatch.setenv("CI", "true")
    monkeypatch.setenv("VTRR_TEST_WITHOUT", f"another {name}")
    with pytest.raises(pytest.skip.Exception):
        need()


def test_fakeredis_replaces_a_missing_redis_except_in_ci(monkeypatch):
    assert isinstance(RedisStore().engine(), FakeRedisEngine)
    monkeypatch.setenv("CI", "true")
    assert RedisStore().services == ("redis",)


def test_no_test_has_a_way_of_its_own_to_be_skipped(request):
    """``importorskip`` would leave tests out in CI, and nobody would notice."""
    own = "pytest.import" + "orskip("
    home = request.config.rootpath / "tests"
    assert not [str(path) for path in home.rglob("*.py") if own in path.read_text()]
