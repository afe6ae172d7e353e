"""Table names and fragments for raw SQL."""

from vtrr_django.domain.job.states import State
from vtrr_django.models.jobs import CompletedJob, FailedJob, Job, JobKey, JobResult
from vtrr_django.models.locks import LockRequest
from vtrr_django.models.queues import Partition, QueueState, RateBucket
from vtrr_django.models.records import JobRecord
from vtrr_django.models.unsent import UnsentJob

JOB = Job._meta.db_table
PARTITION = Partition._meta.db_table
QUEUE = QueueState._meta.db_table
COMPLETED = CompletedJob._meta.db_table
FAILED = FailedJob._meta.db_table
RESULT = JobResult._meta.db_table
KEY = JobKey._meta.db_table
BUCKET = RateBucket._meta.db_table
LOCK = LockRequest._meta.db_table
RECORD = JobRecord._meta.db_table
UNSENT = UnsentJob._meta.db_table

SCHEDULED, READY, LEASED = State.SCHEDULED.value, State.READY.value, State.LEASED.value

NOT_ACTIVATED = 0
"""The ``lease_expires_at`` that marks a new job whose partition may not be activated yet."""

JOB_ORDER = "precedence, scheduled_at, seq"
"""The order within a partition: by priority, then first in, first out."""

CLEAR_LEASE = (
    "token = NULL, claimed_by = NULL, claimed_at = NULL, lease_expires_at = NULL, charged = 0.0"
)
