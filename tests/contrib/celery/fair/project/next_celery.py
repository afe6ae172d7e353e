"""Makes a worker look like a future version of Celery."""

import celery

celery.__version__ = "5.100.0b1"
