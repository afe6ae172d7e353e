"""make_fair(app, queues="all")."""

import pytest
from kombu import Exchange, Queue
from kombu.common import Broadcast

from tests.contrib.celery.fair.project.tasks import work
from tests.contrib.celery.fair.site import QUEUES, outcome
from tests.management.manage import call
from vtrr_django import conf, get_queue
from vtrr_django.contrib.celery import make_fair
from vtrr_django.queues.registry import all_queues, known_queues

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")


def remove_the_line():
    conf._queue_sources.clear()
    conf._forget(setting="VTRR")
    for queue in known_queues():
        queue.hold_for(None)


@pytest.fixture(autouse=True)
def _restore_settings():
    yield
    remove_the_line()


@pytest.fixture
def cover(site, settings):
    """Add the line to an app that gets its settings later, and return our queue for each of its."""

    def cover(vtrr, **celery):
        remove_the_line()
        settings.VTRR = vtrr
        app = site.new_app(task_default_queue="celery", task_queues=None, task_routes=None)
        make_fair(app, queues="all")
        app.conf.update(celery)
        return {queue.holds_for: queue.name for queue in all_queues() if queue.holds_for}

    return cover


@pytest.mark.parametrize(
    "celery",
    [
        {"task_queues": [Queue("mail"), Broadcast("all"), Queue("x", Exchange("x", "fanout"))]},
        {"task_queues": {"mail": {}}},
        {"task_routes": {"a.*": {"queue": "mail"}, "b": {"priority": 3}}},
        {"task_routes": ([("a.*", "mail")], "mysite.route", lambda *args, **kwargs: None)},
        {"task_routes": {"a": {"queue": Queue("mail")}}},
    ],
)
def test_each_way_to_declare_a_queue(cover, celery):
    assert cover({}, **celery) == {"celery": "default", "mail": "mail"}


def test_names_become_valid_and_stay_distinct(cover):
    names = ["a.b", "a_b", "c:d", "default", "x" * 70, "x" * 71]
    found = cover({}, task_queues=list(map(Queue, names)))
    assert len(found) == 7
    assert [found[name] for name in ("celery", "a_b", "c:d")] == ["default", "a_b", "c_d"]


def test_a_queue_has_its_own_entry_or_copies_the_default_one(cover):
    entries = {"default": {"PREFETCH": 3, "RATE": "1/s"}, "mail": {"PREFETCH": 4}}
    cover({"QUEUES": entries}, task_queues=[Queue("mail"), Queue("other")])
    configs = [get_queue(name).config for name in ("mail", "other")]
    assert [(config.prefetch, config.rate) for config in configs] == [(4, None), (3, None)]


def test_it_leaves_our_other_queues_alone(cover):
    entries = {"default": {}, "celery": {}, "ocr": {"CELERY_QUEUE": "triggers"}}
    assert cover({"QUEUES": entries}, task_queues=[Queue("triggers")]) == {"celery": "celery"}


def test_the_way_back_finds_queues_that_have_no_entry(site, cover):
    plain = site.plan.celery_queue("plain")
    cover({}, task_queues=site.app.conf.task_queues)
    result = work.apply_async(["held"], queue=plain)
    assert site.published("plain") == []
    remove_the_line()
    call("vtrr_send_to_celery")
    assert [message.headers["id"] for message in site.published("plain")] == [result.id]


@pytest.mark.extended
def test_a_worker_runs_all_of_them(open_site, key):
    with open_site("sqlite", "redis") as site:
        make_fair(app := site.new_app(), queues="all")
        worker = site.start_worker("prefork", fair={"queues": "all"})
        names = list(map(site.plan.celery_queue, QUEUES))
        assert f"Fair queues of this worker: {', '.join(names)}.\n" in worker.err
        for name in names:
            assert outcome(work.apply_async([name], queue=name)) == name
            [job] = site.history(1, app.vtrr_fair.queues()[name])
            assert job.partition_key == key
