"""Compare what ``explain()`` says with what the next lease does."""

from vtrr_django.domain.job import Cause, OutcomeKind

AT_THE_START = {"lock", "unique"}
"""A worker checks these after it has leased the job."""


def explain_all(queue):
    queue.measure("worker")
    pages = [queue.jobs(state, limit=1000) for state in ("ready", "scheduled")]
    return {job.id: queue.explain(job.id) for page in pages for job in page.jobs}


def check_nothing_leased(queue, before):
    """The lease may itself have found a reason, such as limits that cannot be read."""
    free = [key for key, one in before.items() if not (one.blocked or queue.explain(key).blocked)]
    assert not free, f"No reason blocks {free}, but no job was leased."


def check_leased(lease, explanation, now):
    """Check a job that a worker has leased and tried to start. Brief waits end in real time."""
    outcome = lease.outcome
    reasons = [one for one in explanation.reasons if one.blocking]
    codes = {one.code for one in reasons if not (one.until and one.until <= now)}
    assert codes <= AT_THE_START, f"A job was leased despite {codes}."
    assert "jobs_ahead" not in explanation.codes, "A job has overtaken those ahead of it."
    if outcome.cause is Cause.UNMERGED_DRAFT or len(codes) < len(reasons):
        return
    is_refused = outcome.kind is OutcomeKind.SNOOZE
    assert is_refused == bool(codes), f"{explanation} But the outcome was {outcome}."
