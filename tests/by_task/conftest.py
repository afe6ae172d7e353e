import pytest

from tests.combined.clock import Clock
from vtrr_django.testing import run_jobs

pytestmark = [pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning")]


class Shop:
    """A queue with a task to pause and another one. ``ran`` has the label of each run."""

    def __init__(self, queue):
        self.queue, self.ran = queue, []
        declare = queue.task(name="billing.tasks.send_invoice", aliases=["invoice"], bind=False)
        self.invoice = declare(self._run)
        self.thumbnail = queue.task(name="media.tasks.thumbnail", bind=False)(self._run)

    def _run(self, label):
        self.ran.append(label)

    def invoices(self, labels, key="a", **options):
        return self.invoice.queue(key, [{"args": [label], **options} for label in labels])

    def thumbnails(self, labels, key="a", **options):
        return self.thumbnail.queue(key, [{"args": [label], **options} for label in labels])

    def run(self, **options):
        """Run the jobs that can start, and return their labels."""
        self.ran.clear()
        run_jobs(self.queue, **options)
        return self.ran.copy()

    def pause(self):
        self.queue.pause_task(self.invoice)

    def resume(self):
        self.queue.resume_task(self.invoice)

    def counts(self):
        depth = self.queue.depth()
        return depth.ready, depth.scheduled, depth.leased


@pytest.fixture
def make_shop(make_queue):
    return lambda **settings: Shop(make_queue(LEASE_SECONDS=3600, **settings))


@pytest.fixture
def shop(make_shop):
    return make_shop()


@pytest.fixture
def clock():
    with Clock().installed() as clock:
        yield clock


@pytest.fixture
def small_pages(monkeypatch):
    """Read three jobs at a time."""
    for module in ("pages", "pausing", "setting_aside"):
        monkeypatch.setattr(f"vtrr_django.queues.by_task.{module}.PAGE_SIZE", 3)
    monkeypatch.setattr("vtrr_django.queues.by_task.setting_aside._FIRST_PAGE_SIZE", 3)
