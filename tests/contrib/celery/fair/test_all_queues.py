"""make_fair(app, queues="all")."""

from dataclasses import dataclass

import pytest
from celery import current_app
from kombu import Exchange, Queue
from kombu.common import Broadcast

from tests.contrib.celery.fair.project.plan import PROJECT
from tests.contrib.celery.fair.project.tasks import work
from tests.contrib.celery.fair.site import QUEUES, outcome
from tests.management.manage import call
from vtrr_django import conf, get_queue
from vtrr_django.contrib.celery import make_fair
from vtrr_django.contrib.celery.fair.all_queues import former_queue
from vtrr_django.queues.registry import all_queues, known_queues

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

ALL = {"queues": "all"}


@dataclass
class Report:
    pass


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


def test_an_undeclared_queue_does_not_drain_one_that_is_in_use(cover):
    cover({}, task_queues=[Queue("a_b")])
    assert [former_queue(current_app, name) for name in ("a.b", "default")] == [None, None]
    assert former_queue(current_app, "c.d").name == "c_d"


def test_a_queue_has_its_own_entry_or_copies_the_default_one(cover):
    entries = {"default": {"PREFETCH": 3, "RATE": "1/s"}, "mail": {"PREFETCH": 4}}
    cover({"QUEUES": entries}, task_queues=[Queue("mail"), Queue("other")])
    configs = [get_queue(name).config for name in ("mail", "other")]
    assert [(config.prefetch, config.rate) for config in configs] == [(4, None), (3, None)]


def test_its_queues_inherit_the_defaults_except_celery_queue(cover):
    vtrr = {"CELERY_QUEUE": True, "RELIABLE_ENQUEUE": True, "PREFETCH": 3, "RATE": "api"}
    cover(vtrr | {"RATES": {"api": "5/s"}}, task_queues=[Queue("mail")])
    for name in ("default", "mail"):
        config = get_queue(name).config
        assert (config.celery_queue, config.reliable_enqueue, config.prefetch) == (None, False, 3)
        assert config.rate.queues == ("default", "mail")


@pytest.mark.parametrize("queues", ["all", None, {"celery": "default"}])
@pytest.mark.parametrize("is_read_first", [False, True])
def test_the_exemption_does_not_depend_on_the_import_order(site, settings, queues, is_read_first):
    remove_the_line()
    settings.VTRR = {"CELERY_QUEUE": True, "QUEUES": {"default": {}, "ocr": {}}}
    app = site.new_app(task_default_queue="celery", task_queues=None, task_routes=None)
    if is_read_first:
        assert get_queue().declared_config.celery_queue == get_queue().config.celery_queue
    make_fair(app, queues=queues)
    for read in (conf.declared_settings, conf.get_settings):
        assert [one.celery_queue for one in read().queues.values()] == [None, "vtrr_ocr"]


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


def test_the_way_back_warns_of_a_queue_that_is_no_longer_declared(site, cover, capsys):
    name = cover({}, task_routes={work.name: site.plan.run})[site.plan.run]
    work.delay("held")
    remove_the_line()
    site.new_app(task_routes=None)
    call("vtrr_send_to_celery")
    assert f"Queue {name} has orphaned jobs" in capsys.readouterr().err


@pytest.mark.extended
def test_a_worker_runs_all_of_them(open_site, key):
    with open_site("sqlite", "redis") as site:
        make_fair(app := site.new_app(), queues="all")
        worker = site.start_worker("prefork", fair=ALL)
        names = list(map(site.plan.celery_queue, QUEUES))
        assert f"Fair queues of this worker: {', '.join(names)}.\n" in worker.err
        for name in names:
            assert outcome(work.apply_async([name], queue=name)) == name
            [job] = site.history(1, app.vtrr_fair.queues()[name])
            assert job.partition_key == key


@pytest.mark.extended
@pytest.mark.parametrize(("store_name", "has_entry"), [("sqlite", False), ("redis", True)])
def test_a_worker_drains_a_queue_whose_route_was_removed(open_site, key, store_name, has_entry):
    scope = {"TENANT_SCOPE": f"{PROJECT}.tasks.scope"}
    with open_site(store_name, "redis", vtrr=scope, celery={"task_queues": None}) as site:
        main, old = site.plan.our_queue("main"), site.plan.our_queue("mail" if has_entry else "old")
        celery = site.plan.celery | {"task_default_queue": main, "task_routes": None}
        make_fair(site.new_app(**celery | {"task_routes": {work.name: old}}), queues="all")
        for number in range(30):
            work.delay(number)
        assert get_queue(old).depth().ready == 30

        site.celery("worker", "-c1", "-Q", old, celery=celery, fair=ALL)
        assert site.starts(30) == [(key, number, key, 0) for number in range(30)]
        assert outcome(work.apply_async(["from an old process"], countdown=0.1))


@pytest.mark.extended
def test_a_worker_leaves_other_jobs_in_a_queue_of_the_same_name(open_site):
    with open_site("sqlite", "redis", celery={"task_queues": None}) as site:
        other, old = site.mail.name, site.plan.our_queue("old")
        site.mail.hold_for(None)
        job_id = site.mail.publish(Report())
        celery = site.plan.celery | {"task_default_queue": site.queue.name, "task_routes": None}
        make_fair(site.new_app(**celery | {"task_routes": {work.name: old}}), queues="all")
        result = work.delay("checked after the other queue")
        worker = site.celery("worker", "-c1", "-Q", f"{other},{old}", celery=celery, fair=ALL)
        assert outcome(result)
        assert [job.id for job in site.mail.jobs("ready").jobs] == [job_id]
        assert "ERROR" not in worker.err
