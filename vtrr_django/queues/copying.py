"""Copy a failed job."""

from __future__ import annotations

import uuid

from vtrr_django.domain import values as checks
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.merging import revived
from vtrr_django.domain.job.steps import STEPS_OPTION
from vtrr_django.domain.job.unique_keys import is_unique, request_key
from vtrr_django.domain.payloads.payload import change_options, load_options, load_payload
from vtrr_django.exceptions import ValidationError


def copy_failed_job(failed: NewJob, fresh_id: str, once: checks.Key | None = None) -> NewJob:
    """Return a new child job with the same task and arguments.

    With ``once``, its id is derived from that key and the failed job's id.
    """
    try:
        checks.check_task_name(failed.task_name, "task_name")
        checks.check_partition_key(failed.partition_key, "partition_key", required=False)
        load_payload(failed.payload)
    except ValidationError as error:
        # The original message may quote arguments that this user is not allowed to see.
        raise ValidationError(
            f"failed job {failed.id}",
            f"Its stored {error.path} is corrupt, so it cannot be copied. Discard it and enqueue "
            "a new job.",
        ) from error
    if once is not None:
        fresh_id = str(uuid.uuid5(uuid.NAMESPACE_OID, f"vtrr_django/{once}/{failed.id}"))
    key = request_key(str(failed.msg_id)) if is_unique(failed.msg_id) else None
    job = revived(failed)
    if STEPS_OPTION in load_options(job.payload):
        job = job._replace(payload=change_options(job.payload, {STEPS_OPTION: None}))
    return job._replace(id=fresh_id, parent_id=failed.id, msg_id=key, given_id=once is not None)
