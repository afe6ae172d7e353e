"""The check for a metrics view that Prometheus cannot read."""

from types import ModuleType

import pytest
from django.core import checks
from django.urls import include, path

from vtrr_django.contrib.prometheus import metrics, public_metrics

SECRET = "d41f7c0b9e2a48a6b35c8e17f0a96d42"


@pytest.mark.parametrize(
    ("view", "secret", "warns"),
    [(metrics, None, True), (metrics, SECRET, False), (public_metrics, None, False)],
)
def test_it_needs_a_secret(settings, view, secret, warns):
    settings.ROOT_URLCONF = urls = ModuleType("urls")
    urls.urlpatterns = [path("ops/", include(([path("metrics", view)], "ops")))]
    settings.VTRR = {"SECRET": secret}

    found = checks.run_checks(tags=["vtrr"], include_deployment_checks=True)

    assert ("vtrr.W036" in [message.id for message in found]) is warns
