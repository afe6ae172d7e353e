"""The summary email is delivered to a real SMTP server."""

import django
import pytest

from example_project.uploads.tasks import queue
from tests.example.site.test_batches import batches, upload
from tests.example.site.test_uploading import a_file
from tests.example.smtp import SMTPServer
from vtrr_django.testing import run_jobs

BACKEND = "django.core.mail.backends.smtp.EmailBackend"


@pytest.fixture
def smtp(settings, django_mail_patch_dns):
    """A server that the site sends its email to. It is down until the test starts it."""
    with SMTPServer() as server:
        if django.VERSION >= (6, 1):
            options = {"host": "127.0.0.1", "port": server.port}
            settings.MAILERS = {"default": {"BACKEND": BACKEND, "OPTIONS": options}}
        else:
            settings.EMAIL_BACKEND = BACKEND
            settings.EMAIL_HOST, settings.EMAIL_PORT = "127.0.0.1", server.port
        yield server


def bodies(smtp):
    return [message.get_content().strip() for _, message in smtp.received]


def test_the_owner_receives_the_summary(as_ann, smtp):
    smtp.start()
    as_ann.post("/", {"files": [a_file(), a_file("Müller.png", b""), a_file(".a.pdf", b"%PDF-")]})

    run_jobs(queue)

    [(recipients, message)] = smtp.received
    assert recipients == ["ann@example.com"]
    assert (message["To"], message["Subject"]) == ("ann@example.com", "Your upload has finished")
    assert message.get_content().splitlines() == [
        "Files: 1 done, 2 failed.",
        "Müller.png: This file is empty.",
        ".a.pdf: This file is incomplete. Its end is missing.",
    ]


def test_an_owner_without_an_address_gets_no_email(as_bob, smtp):
    smtp.start()
    upload(as_bob, b"text")

    assert (run_jobs(queue).succeeded, smtp.received) == (2, [])


@pytest.mark.parametrize("command", ["MAIL", "RCPT", "."])
def test_a_refused_summary_is_retried_and_delivered_once(as_ann, smtp, command):
    smtp.refusals[command] = "451 Try again later"
    smtp.start()
    upload(as_ann, b"text")

    assert run_jobs(queue, skip_delays=True).retried == 1
    assert bodies(smtp) == ["Files: 1 done."]


def test_the_page_shows_the_summary_while_the_server_is_down(as_ann, smtp):
    upload(as_ann, b"text")

    assert run_jobs(queue).retried == 1
    assert batches(as_ann)[0]["summary"] == "Files: 1 done."

    smtp.start()
    run_jobs(queue, skip_delays=True)
    assert bodies(smtp) == ["Files: 1 done."]


def test_a_summary_can_be_requeued_after_a_long_outage(as_ann, smtp):
    upload(as_ann, b"text")
    assert run_jobs(queue, skip_delays=True).failed == 1

    smtp.start()
    queue.requeue()
    run_jobs(queue)

    assert bodies(smtp) == ["Files: 1 done."]
