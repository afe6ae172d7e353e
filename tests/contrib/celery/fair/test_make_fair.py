"""The arguments of make_fair(), and what calling it loads."""

import pytest
from celery import Celery

from tests import launcher
from tests.contrib.celery.fair.project.tasks import add
from vtrr_django import ConfigurationError, ValidationError, get_queue
from vtrr_django.contrib.celery import make_fair

pytestmark = pytest.mark.django_db(transaction=True)

CELERY_PY = """
import sys
from celery import Celery
from django.apps import apps
from django.conf import settings
from vtrr_django.contrib.celery import make_fair

app = Celery("mysite")
app.config_from_object("django.conf:settings", namespace="CELERY")
make_fair(app)
print(settings.configured, apps.ready, app.configured, app.finalized)
"""

SCRIPT = """
from tests.contrib.celery.fair.project.celery import app

app.send_task("resize", headers={"vtrr_tenant": "%s"})
"""


def test_the_app_must_be_a_celery_app():
    with pytest.raises(ConfigurationError, match="Celery app"):
        make_fair("mysite")


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("tenant", "acme"),
        ("queues", {}),
        ("queues", "celery"),
        ("queues", ["celery"]),
        ("queues", {None: "unused"}),
        ("queues", {"celery": "unused", "mail": "unused"}),
    ],
)
def test_an_invalid_argument_leaves_the_app_unchanged(name, value):
    with Celery() as app, pytest.raises(ConfigurationError, match=f"^{name}:"):
        make_fair(app, **{name: value})
    assert "send_task" not in vars(app)
    assert get_queue("unused").holds_for is None


@pytest.mark.parametrize("name", ["two words", None])
def test_our_queue_needs_a_valid_name(name):
    with Celery() as app, pytest.raises(ValidationError, match="queue"):
        make_fair(app, queues={"celery": name})


def test_by_default_only_celerys_default_queue_is_fair(site, settings, key):
    settings.VTRR = {}
    app, queue = site.new_app(), get_queue()
    make_fair(app)
    try:
        add.delay(1, 2)
        add.apply_async((1, 2), queue=site.plan.celery_queue("mail"))
        assert queue.holds_for == site.plan.celery_queue("main")
    finally:
        queue.hold_for(None)
    assert [job.task_name for job in site.jobs(queue=queue)] == [add.name]
    assert (len(site.published("main")), len(site.published("mail"))) == (0, 1)


def test_calling_it_in_celery_py_loads_no_settings():
    env = {"DJANGO_SETTINGS_MODULE": "missing.settings"}
    ended = launcher.run("-c", CELERY_PY, env=env, preload="celery.bin.celery")
    assert (ended.out, ended.err) == ("False False False False\n", "")


@pytest.mark.extended
def test_a_script_can_send_a_task_without_setting_up_django(site, key):
    script = SCRIPT % key
    ended = launcher.run("-c", script, env=site.environment(), preload="celery.bin.celery")
    assert (ended.status, ended.err) == (0, "")
    assert [job.task_name for job in site.jobs()] == ["resize"]
