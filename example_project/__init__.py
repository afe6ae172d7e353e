"""An example site where several tenants upload files, which are processed fairly.

Start reading at ``uploads/tasks.py`` (the job), ``uploads/services.py`` (enqueuing it) and ``VTRR``
in ``settings.py``. ``demo/`` only starts the site's processes for ``make demo`` and ``make serve``.
"""

from importlib.util import find_spec

from example_project.environment import engine

# This project also runs without Celery. If yours always uses Celery, you only need the import.
if engine() == "redis" and find_spec("celery") is not None:
    from example_project.celery import app as celery_app

    __all__ = ["celery_app"]
