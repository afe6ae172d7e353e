"""Redis queues and Celery workers, while one of their parts is failing."""
