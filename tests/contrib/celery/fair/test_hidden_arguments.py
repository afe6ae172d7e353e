"""What ``argsrepr`` and ``kwargsrepr`` hide stays hidden in later attempts, on a real worker."""

import pytest
from django.contrib.auth.models import User

from tests.admin.helpers import history_url, log_in, queue_url
from tests.contrib.celery.fair.project.tasks import log_in_to, work
from tests.contrib.celery.fair.site import COMPLETED, outcome
from tests.management.manage import call
from vtrr_django.domain.payloads.payload import load_payload

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]

HIDE = {"kwargsrepr": "{'password': '***'}"}


@pytest.fixture(scope="module")
def site(open_site):
    with open_site("redis", "redis") as site:
        # If an immediate retry ends in another process, Celery can overwrite its result with RETRY.
        site.concurrency = 1
        site.start_worker("prefork")
        yield site


@pytest.fixture
def password(key):
    return f"hunter2-{key[::-1]}"


@pytest.fixture
def shown(site, settings, key):
    """A function that returns what the admin and ``vtrr_job`` show about finished jobs."""
    settings.ROOT_URLCONF = "tests.admin.urls"
    client = log_in(User.objects.create_superuser(key))

    def show(count):
        text = ""
        for job in site.history(count):
            for url in (history_url(job), queue_url(site.queue, "search", q=job.id)):
                response = client.get(url, follow=True)
                assert response.status_code == 200
                text += response.content.decode().replace("<wbr>", "")
            text += call("vtrr_job", job.id)
        return text

    return show


@pytest.mark.parametrize("how", ["retry", "autoretry", "new arguments", "own argsrepr"])
def test_retries_stay_hidden(site, shown, password, how):
    result = log_in_to.apply_async([how], {"password": password}, **HIDE)
    assert outcome(result) == "logged in"
    assert site.outcomes(3) == [COMPLETED] * 3
    assert password not in shown(3)
    assert password not in site.worker.err


@pytest.mark.parametrize("how", ["give up", "give up with another error"])
def test_the_last_retrys_error_stays_hidden_also_after_a_requeue(site, shown, password, how):
    log_in_to.apply_async([how], {"password": password}, **HIDE)
    text = shown(3)
    assert "MaxRetriesExceededError" in text
    assert password not in text
    site.queue.requeue([site.history(3)[-1].id])
    assert password not in shown(5)


@pytest.mark.parametrize("options", [HIDE, {}], ids=["hidden", "visible"])
def test_a_message_from_the_broker_is_retried_as_it_was_sent(site, shown, key, password, options):
    arguments = ["retry"], {"password": password}
    site.plain_app.send_task(log_in_to.name, *arguments, headers={"vtrr_tenant": key}, **options)
    assert (password in shown(2)) is (not options)


def test_ordinary_retries_show_their_own_arguments(site, password):
    log_in_to.delay("new arguments", password=password)
    last = site.history(3)[-1]
    assert load_payload(last.payload) == (["new arguments", f"{password}!!"], {})


def test_the_last_error_of_an_ordinary_task_has_its_arguments(site, password):
    log_in_to.delay("give up", password=password)
    assert password in site.history(3)[-1].reason


def test_a_task_that_a_hidden_one_sends_is_visible(site):
    work.apply_async(["parent", ["send", work.s("child")]], argsrepr="(***)")
    assert [load_payload(job.payload)[0] for job in site.history(2)] == [["<hidden>"], ["child"]]
