"""``VTRR["REDACT"]``: what it hides stays hidden, whatever goes wrong in it."""

import json
from typing import Any

import pytest

from vtrr_django.redact import HIDDEN, arguments_for_people

CANARY = "swordfish"
PAYLOAD = json.dumps({"args": [1], "kwargs": {"password": CANARY, "name": "Köln"}})


def raises(task_name: str, args: list[Any], kwargs: dict[str, Any]) -> Any:
    raise LookupError(kwargs["password"])


def gives(answer: Any) -> Any:
    return lambda task_name, args, kwargs: answer


@pytest.mark.parametrize(
    "redact",
    [
        raises,
        gives(None),
        gives(CANARY),
        gives(([1],)),
        gives(([1], {}, CANARY)),
        gives((1, {})),
        gives(([1], CANARY)),
        gives(([object()], {"password": CANARY})),
        lambda kwargs: kwargs,
    ],
)
def test_nothing_is_shown_where_it_fails(settings, redact, caplog):
    settings.VTRR = {"QUEUES": {"default": {}}, "REDACT": redact}
    assert arguments_for_people("app.tasks.job", PAYLOAD) == HIDDEN
    assert "app.tasks.job" in caplog.text
    assert CANARY not in caplog.text


@pytest.mark.parametrize("payload", ["no JSON", "{}", "[]", '{"args": []}'])
def test_a_payload_it_cannot_be_asked_about_is_hidden(settings, payload):
    settings.VTRR = {"QUEUES": {"default": {}}, "REDACT": lambda task, args, kwargs: (args, kwargs)}
    assert arguments_for_people("app.tasks.job", payload) == HIDDEN


def test_without_it_all_is_shown_as_people_read_it(settings):
    settings.VTRR = {"QUEUES": {"default": {}}}
    assert '"name": "Köln"' in arguments_for_people("app.tasks.job", PAYLOAD)
    assert arguments_for_people("app.tasks.job", "no JSON") == "no JSON"
