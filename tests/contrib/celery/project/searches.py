"""Record which processes search the project's source for loops."""

from functools import cache

from tests.contrib.celery.project.tasks import say
from vtrr_django.contrib.celery.pool import is_prefork
from vtrr_django.steps import source

_has_looping_helper = source._has_looping_helper


@cache
def has_looping_helper(package):
    say("search", "pool" if is_prefork() else "main")
    return _has_looping_helper(package)


source._has_looping_helper = has_looping_helper
