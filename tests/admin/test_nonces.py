"""Our scripts and styles have Django's nonce, if the project provides one."""

import copy
import re

import django
import pytest

from tests.admin.helpers import FAILED, all_urls, choose, fail_jobs, fill, start

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.usefixtures("small_chunks")]


def our_tags(response):
    return re.findall(r"<(?:script|link) [^>]*static/vtrr_django/[^>]*>", response.text)


@pytest.mark.skipif(django.VERSION < (6, 0), reason="Django has had nonces since 6.0.")
def test_every_script_and_style_has_the_responses_nonce(settings, queue, root):
    from django.utils.csp import CSP

    [templates] = copy.deepcopy(settings.TEMPLATES)
    templates["OPTIONS"]["context_processors"].append("django.template.context_processors.csp")
    settings.TEMPLATES = [templates]
    middleware = "django.middleware.csp.ContentSecurityPolicyMiddleware"
    settings.MIDDLEWARE = [middleware, *settings.MIDDLEWARE]
    settings.SECURE_CSP = {"script-src": [CSP.NONCE], "style-src": [CSP.NONCE]}

    fill(queue)
    responses = [root.get(url, follow=True) for url in all_urls(queue)]
    fail_jobs(queue, 5)
    responses += [choose(root, "requeue"), root.get(start(root, "requeue").url)]
    files = set()
    for response in responses:
        for tag in our_tags(response):
            [nonce] = re.findall(' nonce="(.+?)"', tag)
            assert f"'nonce-{nonce}'" in response["Content-Security-Policy"]
            files.update(re.findall(r"\w+\.(?:css|js)", tag))
    assert files == {"admin.css", "admin.js", "bulk.js", "history.css", "refresh.js"}


def test_without_a_policy_there_is_no_nonce(queue, root):
    assert ["nonce" in tag for tag in our_tags(root.get(FAILED))] == [False] * 3
