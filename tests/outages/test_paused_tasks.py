"""A Redis queue's tasks can be paused and resumed without its database."""

import pytest

from tests.combinations import combinations
from tests.relay import Link

pytestmark = pytest.mark.stores("postgres")


@combinations(
    ("hangs", "celery"),
    ("is down", "vtrr_worker"),
    outage=["hangs", "is down"],
    runner=["celery", "vtrr_worker"],
)
def test_a_pause_holds_without_the_database(make_site, runner, outage):
    """With records, a pause or an enqueue would wait for a database that hangs."""
    site = make_site(runner, shared={"RELIABLE_ENQUEUE": outage == "is down"})
    site.worker()
    site.enqueue("pass", ["first"])
    site.wait_for_ends(["first"])
    with site.database_down() if outage == "is down" else site.relay.held():
        site.shell("get_queue('shared').pause_task('shared')")
        site.enqueue("pass", range(300))
        site.shell(
            "get_queue('shared').resolve('second').enqueue('pass', 'other', partition_key='a')"
        )
        site.wait_for_ends(["other"])
        assert site.starts() == ["first", "other"]
    with site.relay.down(Link.cut):
        site.shell("get_queue('shared').resume_task('shared')")
        site.wait_for_ends(range(300))
    assert site.starts() == ["first", "other", *range(300)]
