"""What local and remote queues share: declaring tasks, validating jobs and finishing leases."""

from vtrr_django.tasks.task import Handler, Task

__all__ = ["Handler", "Task"]
