"""A project that has added make_fair(), but gives its tasks no tenant."""

import pytest
from django.contrib.auth.models import User

from tests.admin.helpers import log_in, queue_url
from tests.contrib.celery.fair.project.tasks import add
from tests.health.conftest import findings
from vtrr_django import tenant
from vtrr_django.health import check_health

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]


@pytest.mark.parametrize("store_name", ["sqlite", "postgres", "mariadb", "redis"])
def test_health_and_the_admin_point_it_out(open_site, settings, store_name, key):
    def reported():
        found = findings(site.queue).get("tenants")
        page = client.get(queue_url(site.queue)).content.decode()
        assert ("No job in this queue has a tenant" in page) == (found is not None)
        return found and found.facts["jobs"]

    settings.ROOT_URLCONF = "tests.admin.urls"
    client = log_in(User.objects.create_superuser(key))
    with open_site(store_name, "redis") as site, tenant(None):
        for _ in range(19):
            add.delay(1, 2)
        assert reported() is None
        add.delay(1, 2)
        assert reported() == 20

        worker = site.start_worker("solo")
        site.history(20)
        worker.terminate()
        worker.end()
        assert (reported(), check_health([site.queue]).status) == (20, "ok")

        tenant(key)(add.delay)(1, 2)
        assert reported() is None
        site.queue.ack(*site.queue.lease())
        site.queue.measure()
        assert reported() is None
