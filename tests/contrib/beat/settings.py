"""Settings of a project with django-celery-beat: those of the tests, with fewer databases.

For the tests in ``inside``, and for the processes that they start.
"""

import os

from tests.contrib.celery.project.plan import VARIABLE

if VARIABLE in os.environ:
    from tests.contrib.celery.project.settings import *  # noqa: F403 - a Django settings module
    from tests.contrib.celery.project.settings import DATABASES as _DATABASES
    from tests.contrib.celery.project.settings import INSTALLED_APPS as _APPS
else:
    from tests.settings import *  # noqa: F403
    from tests.settings import DATABASES as _DATABASES
    from tests.settings import INSTALLED_APPS as _APPS

INSTALLED_APPS = [*_APPS, "django_celery_beat"]
DATABASES = {
    alias: database for alias, database in _DATABASES.items() if alias in {"default", "postgres"}
}
# Creating the tables directly is much faster, and migrate still sends its signal.
MIGRATION_MODULES = dict.fromkeys(app.rpartition(".")[2] for app in INSTALLED_APPS)
