"""Describe the jobs that a confirmation is about."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from django.http import HttpRequest

from vtrr_django.admin import markup
from vtrr_django.admin.arguments import task_cell
from vtrr_django.admin.permissions import SEE_PAYLOADS, has_perm
from vtrr_django.admin.tenant_names import TenantNames
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.models import FailedJob


def describe_jobs(
    request: HttpRequest, jobs: Sequence[JobStatus | FailedJob]
) -> list[dict[str, Any]]:
    """Return the ``jobs`` for ``_selected_jobs.html``."""
    names = TenantNames(job.partition_key for job in jobs)
    see_payloads = has_perm(request, SEE_PAYLOADS)
    return [
        {
            "id": job.id,
            "name": markup.name(job.id),
            "task": task_cell(job.task_name, job.payload if see_payloads else None),
            "tenant": names.html(job.partition_key),
            "error": isinstance(job, FailedJob)
            and markup.error(job.error_class, job.reason if see_payloads else ""),
        }
        for job in jobs
    ]
