"""Run a queue's own tasks on Celery workers, which lease a job when they receive a trigger."""
