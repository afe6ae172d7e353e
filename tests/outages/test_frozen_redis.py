"""The queue's Redis is a cache without timeouts, and it stops answering while uploads arrive."""

import pytest

from tests.outages.test_broker import finish_uploads

pytestmark = [pytest.mark.redis_py_versions, pytest.mark.stores("sqlite")]

WEB_PROCESS = """
from kombu.exceptions import OperationalError

{call}
say("idle")
wait(None)
try:
    {call}
except OperationalError:
    say("refused")
say("answered")
"""


@pytest.mark.parametrize(
    ("name", "call", "is_refused"),
    [
        ("uploads", "TASKS['uploads'].queue('a', [{'args': ['pass', 0]}])", False),
        pytest.param("fair", "TASKS['fair'].delay('pass', 0)", True, marks=pytest.mark.slow),
    ],
    ids=["queue", "make_fair"],
)
def test_a_request_is_answered(make_site, name, call, is_refused):
    site = make_site("celery", **{name: {}})
    queue = site.settings["VTRR"]["QUEUES"][name]
    cache = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": queue.pop("URL")}
    site.settings["CACHES"] = {"default": cache | {"OPTIONS": {"socket_timeout": None}}}
    queue["CACHE"] = "default"
    site.start_code(WEB_PROCESS.format(call=call))
    site.until(lambda: site.journal.said("idle"))
    site.redis.freeze()
    finish_uploads(site)
    assert bool(site.journal.said("refused")) == is_refused
