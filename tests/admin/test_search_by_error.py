"""Finding failed jobs and waiting retries by their error messages."""

from functools import partial
from urllib.parse import urlencode

import pytest

from tests.admin.helpers import (
    FAILED,
    PERMISSIONS,
    add_failed,
    add_retries,
    both_engines,
    get_page,
    queue_url,
    run,
)
from tests.admin.test_history_lists import assert_lists
from tests.contract.jobs import put
from tests.contract.stores import every_store
from tests.engine_calls import lease_from
from vtrr_django.models import FailedAttempt

pytestmark = pytest.mark.stores("sqlite")

UNAVAILABLE = "503 Server Error: Service Unavailable"
DUPLICATE = 'violates constraint "user_email"\nDETAIL:  Key (email)=(a@b.c) already exists.'
PHRASES = {
    "503 Server Error": [UNAVAILABLE],
    '"503 Server Error"': [UNAVAILABLE],
    "“503  server error”": [UNAVAILABLE],
    "'503 Server Error'": [UNAVAILABLE],
    "DETAIL: Key (email)": [DUPLICATE, "DETAIL:\r\n\tKey (email)"],
    '"user_email" DETAIL: Key': [DUPLICATE],
    "über 100% [a-z]+\\": ["ÜBER  100% [a-z]+\\"],
    "Server Unavailable": [],
    "Key .email.": [],
    '" "': [],
}
REASONS = {reason for reasons in PHRASES.values() for reason in reasons}


def found(client, queue, text, **query):
    return get_page(client, queue_url(queue, "search", q=text, **query)).texts("tbody .vtrr-id")


@pytest.mark.extended
@every_store
def test_quotes_and_whitespace_do_not_matter(queue, root):
    alias = queue.config.database
    retries = {one: add_retries(queue, "acme", reason=one)[0] for one in REASONS}
    failed = {one: add_failed(alias, queue.name, reason=one)[0] for one in sorted(REASONS)[::-1]}

    for phrase, reasons in PHRASES.items():
        rows = [failed[one] for one in sorted(reasons)]
        queries = (urlencode({"queue": queue.name, name: phrase}) for name in ("q", "message"))
        assert_lists(root, FAILED, dict.fromkeys(queries, rows))
        if phrase != '" "':  # Find jobs takes this as an argument's value.
            expected = {*(row.id for row in rows), *(retries[one] for one in reasons)}
            assert set(found(root, queue, phrase)) == expected, phrase
    query = urlencode({"queue": queue.name, "q": '"DETAIL: Key (email)"'})
    assert run(root, "requeue", f"?{query}") == [("success", 2)]


@every_store
@pytest.mark.parametrize("text", ["builtins.OSError: 503 Server", "builtins.OSError 503 Server"])
def test_an_error_is_found_with_its_whole_class(queue, root, text):
    add = partial(add_failed, queue.config.database, queue.name, reason=f"OSError: {UNAVAILABLE}")
    [retry] = add_retries(queue, "acme", reason=UNAVAILABLE)
    [failed], _ = add(error_class="builtins.OSError"), add(error_class="other.OSError")

    assert set(found(root, queue, text)) == {retry, failed.id}
    assert_lists(root, FAILED, {urlencode({"queue": queue.name, "q": text}): [failed]})


def test_single_quotes_around_a_word_are_part_of_the_message(queue, root):
    rows = add_failed("default", queue.name, reason="KeyError: 'id'")
    add_failed("default", queue.name, reason="invalid")
    assert_lists(root, FAILED, {"q='id'": rows})


@both_engines
def test_an_error_that_the_job_does_not_store_is_found_in_its_attempts(queue, root):
    """A job only stores the start of its error, and nothing if its retry has no delay."""
    [long] = add_retries(queue, "acme", reason=f"{'x' * 300} {UNAVAILABLE}")
    [ready] = put(queue.engine, "acme")
    assert queue.retry(*queue.lease(), reason=OSError(UNAVAILABLE))
    queue.measure()

    assert set(found(root, queue, "503 Server Error")) == {long, ready}
    queue.lease()
    assert found(root, queue, "503 Server Error") == [long]


def test_a_celery_retry_that_keeps_its_lease_is_found(make_queue, root):
    queue = make_queue(CELERY_QUEUE="celery")
    [job_id] = put(queue.engine, "acme")
    [job] = lease_from(queue.engine, 1, worker_id="w", lease_seconds=86_400)
    attempt = {"queue": queue.name, "job_id": job_id, "at": queue.depth().now}
    FailedAttempt.objects.create(**attempt, reason=UNAVAILABLE)

    assert found(root, queue, "503 Server Error") == [job.id]


def test_a_retrys_error_needs_the_permission(queue, root, staff):
    add_retries(queue, "acme", reason=UNAVAILABLE)
    assert UNAVAILABLE in get_page(root, queue_url(queue, "search", q="503")).one("tbody").text
    assert found(staff(*PERMISSIONS - {"see_payloads"}), queue, "503") == []
