"""The database router."""

from __future__ import annotations

import pytest
from django.contrib.auth.models import User
from django.db import models
from django.db.utils import ConnectionRouter
from django.test import override_settings

from vtrr_django import ConfigurationError
from vtrr_django.models import CompletedJob, FailedJob, Job
from vtrr_django.routers import VTRRRouter

PATH = "vtrr_django.routers.VTRRRouter"
NONE = override_settings()
ONE = override_settings(VTRR={"QUEUES": {"a": {"DATABASE": "one"}, "b": {"DATABASE": "one"}}})
TWO = override_settings(VTRR={"QUEUES": {"a": {"DATABASE": "one"}, "b": {"DATABASE": "two"}}})


def row(model: type[models.Model], database: str) -> models.Model:
    made = model()
    made._state.db = database
    return made


def test_tables_are_created_where_queues_are_and_nowhere_else():
    router = VTRRRouter()
    with TWO:
        assert router.allow_migrate("one", "vtrr_django") is True
        assert router.allow_migrate("two", "vtrr_django", model_name="job") is True
        assert router.allow_migrate("default", "vtrr_django") is False
    with NONE:
        assert router.allow_migrate("default", "vtrr_django") is True
        assert router.allow_migrate("one", "vtrr_django") is False


def test_it_has_no_opinion_on_other_apps():
    router = VTRRRouter()
    with ONE:
        assert router.allow_migrate("default", "auth") is None
        assert router.allow_migrate("one", "auth") is None
        assert router.db_for_read(User) is None
        assert router.db_for_write(User) is None
        assert router.allow_relation(User(), User()) is None
        assert router.allow_relation(row(Job, "one"), User()) is None


def test_rows_are_read_from_and_written_to_the_only_database():
    router = ConnectionRouter([PATH])
    with ONE:
        assert router.db_for_read(Job) == "one"
        assert router.db_for_write(FailedJob) == "one"


def test_with_several_databases_a_row_stays_where_it_came_from():
    router = ConnectionRouter([PATH])
    with TWO:
        assert router.db_for_read(Job) == "default"
        assert router.db_for_write(Job, instance=row(Job, "two")) == "two"


def test_rows_are_related_inside_one_database():
    router = VTRRRouter()
    assert router.allow_relation(row(Job, "one"), row(FailedJob, "one")) is True
    assert router.allow_relation(row(Job, "one"), row(CompletedJob, "two")) is False


def test_wrong_settings_move_no_table():
    router = VTRRRouter()
    with override_settings(VTRR={"QUEUE": {}}):
        with pytest.raises(ConfigurationError, match="QUEUES"):
            router.allow_migrate("default", "vtrr_django")
        assert router.db_for_read(User) is None, "others go on"
