"""Another service is down, so that jobs which have loaded a document keep retrying."""

import pytest

pytestmark = [pytest.mark.oldest_celery, pytest.mark.stores("sqlite")]

ENDINGS = ("raise", "retry", "snooze", "fail")
RETRY = {"RETRY": {"base_delay": 300, "jitter": False}}
QUEUES = {"uploads": RETRY, "async": RETRY, "shared": RETRY | {"SOFT_TIME_LIMIT": 600}}


@pytest.mark.parametrize("runner", ["celery", "vtrr_worker"])
def test_an_attempt_keeps_none_of_its_variables(make_site, runner):
    site = make_site(runner, **QUEUES)
    jobs = [{"args": ["load", ending, ending]} for ending in ENDINGS]
    site.shell(f"for task in TASKS.values(): task.queue('a', {jobs})")
    site.worker()
    site.until(lambda: len(site.journal.said("loaded")) == len(QUEUES) * len(ENDINGS))
    site.enqueue("count_documents", ["count"])
    assert site.until(lambda: site.journal.first_words("documents")) == [0]
    if runner == "celery":  # Error trackers have seen the variables.
        assert site.journal.first_words("tracked") == [True] * 2 * len(QUEUES)
