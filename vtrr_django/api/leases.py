"""Handlers for remote workers: claiming jobs, renewing leases and reporting outcomes."""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any

from django.db import Error
from django.http import HttpResponse

from vtrr_django.api.endpoint import ApiCall, route
from vtrr_django.api.maintenance import maintain
from vtrr_django.api.polling import polls
from vtrr_django.api.request_schemas import Ack, Change, Claim, Fail, Finish, Renew
from vtrr_django.api.response_schemas import Claimed, Done, DoneEach, Finished
from vtrr_django.api.responses import ApiError, json_response
from vtrr_django.api.tokens import ClientToken, decode_token, encode_token
from vtrr_django.domain.http.protocol import (
    CONCURRENCY_HEADER,
    MAX_CLAIMED_BYTES,
    inferred_fields,
    job_to_json,
)
from vtrr_django.domain.job import Outcome, OutcomeKind, Renewal
from vtrr_django.domain.leasing.request import REPORT_SECONDS, LeaseReply, LeaseRequest
from vtrr_django.domain.payloads.payload import dump_result
from vtrr_django.domain.payloads.typed_values import unpack
from vtrr_django.domain.values import MAX_DELAY, storable
from vtrr_django.exceptions import DataRejected, StoreUnavailable, ValidationError
from vtrr_django.execution.error_text import (
    MAX_ERROR_CLASS,
    MAX_REASON,
    MAX_TRACEBACK,
    describe_exception,
)
from vtrr_django.execution.rejection import fallback_outcome
from vtrr_django.queues.limits.reserve import Exchange
from vtrr_django.queues.queue import Queue

Data = dict[str, Any]

_MAX_LOOKUPS = 10
"""Each lookup is a query, so a request's further jobs are counted without their task."""

_LEASE_LOST = {409: "You no longer hold the lease. Stop working on the job."}
_HEADERS = {
    CONCURRENCY_HEADER: {
        "type": "integer",
        "minimum": 1,
        "maximum": 999_999,
        "description": (
            "The number of jobs that the worker runs at once. Send it if the claimed jobs will run "
            "one after another, so that they count as one slot."
        ),
    },
}

_MAX_WORKERS = 1000
_reported_at: dict[tuple[str, str], float] = {}
"""When this process last recorded the slots of each queue's workers."""


@route("POST", "/{queue}/claim", headers=_HEADERS, body=Claim, response=Claimed)
def claim(call: ApiCall) -> HttpResponse:
    """Lease jobs in fair order.

    Renew or end each lease before it expires, or the job will run again.
    """
    queue, wait = call.queue, call.data.get("wait", 0)
    lease = partial(_lease, queue, _request(queue, call.data, _read_concurrency(call)), wait)
    return _jobs_response(queue, *polls.poll(queue, lease, wait, call.request))


@route("POST", "/{queue}/finish", headers=_HEADERS, body=Finish, response=Finished)
def finish(call: ApiCall) -> Any:
    """Report outcomes and lease more jobs in one transaction."""
    queue, claim = call.queue, call.data.get("claim", {})
    concurrency = _read_concurrency(call)
    requested = _outcomes(queue, call.data["outcomes"], claim.get("worker_id", ""))
    outcomes = [outcome for outcome in requested if outcome is not None]
    if not claim:
        return {"done": _align(requested, _finish(queue, outcomes)), "jobs": []}
    request, wait = _request(queue, claim, concurrency), claim.get("wait", 0)
    queue.recorder.seen(request.worker_id)

    def lease() -> LeaseReply:
        try:
            return _lease(queue, request, wait)
        except StoreUnavailable:
            return LeaseReply()  # The outcomes are saved, so the client must get their results.

    try:
        reply = _with_grace(queue, queue.source.exchange, replace(request, outcomes=outcomes))
    except DataRejected:
        done, reply = _finish(queue, outcomes), lease()
    else:
        queue.source.dispatch_after(outcomes, done := reply.accepted)
        try:
            reply.jobs = queue.source.startable(reply.jobs)
        except StoreUnavailable:
            reply = LeaseReply()  # The jobs' leases will expire.
    retry_after = None
    if not reply.jobs and wait:
        reply, retry_after = polls.poll(queue, lease, wait, call.request)
    return _jobs_response(queue, reply, retry_after, done=_align(requested, done))


@route("POST", "/{queue}/renew", body=Renew, response=DoneEach)
def renew(call: ApiCall) -> Data:
    """Renew several leases."""
    return {"done": _renew(call, call.data["leases"])}


@route("DELETE", "/{queue}/jobs/{id}", query=Ack, response=Done, errors=_LEASE_LOST)
def ack(call: ApiCall) -> Data:
    """Mark a running job as completed.

    For a job whose id is . or .., use the finish route, because most clients remove those from a
    path.
    """
    return _finish_one(call, "ack")


@route("POST", "/{queue}/fail", body=Fail, response=Done, errors=_LEASE_LOST)
def fail(call: ApiCall) -> Data:
    """Mark a running job as failed. It is not retried, but it can be requeued."""
    return _finish_one(call, "fail")


@route("PATCH", "/{queue}/jobs/{id}", body=Change, response=Done, errors=_LEASE_LOST)
def change(call: ApiCall) -> Data:
    """Snooze, retry or release a job, or renew its lease."""
    if call.data["action"] == "renew":
        return _done_or_409(call, _renew(call, [call.data])[0])
    return _finish_one(call, call.data["action"])


def _request(queue: Queue, claim: Data, concurrency: int | None) -> LeaseRequest:
    """Treat a claim as one slot's prefetch if it has the header. Otherwise each job has a slot."""
    # The response must fit even if every payload has the maximum size.
    count = max(1, min(claim.get("limit", 1), MAX_CLAIMED_BYTES // queue.config.max_payload_bytes))
    seconds = queue.source.lease_seconds(claim.get("visibility_timeout"))
    if concurrency and queue.config.reserve:
        _report_slots(queue, claim["worker_id"], concurrency)
    prefetches = (count,) if concurrency else ()
    return LeaseRequest((), count, claim["worker_id"], seconds, prefetches, concurrency or 0)


def _read_concurrency(call: ApiCall) -> int | None:
    if (text := call.request.headers.get(CONCURRENCY_HEADER)) is None:
        return None
    if not (text.isdecimal() and len(text) <= 6 and int(text)):
        raise ValidationError(CONCURRENCY_HEADER, "Must be a positive integer below 1,000,000.")
    return int(text)


def _report_slots(queue: Queue, worker_id: str, slots: int) -> None:
    """Record a remote worker's slots, at most once in ``REPORT_SECONDS``."""
    key, now = (queue.name, worker_id), time.monotonic()
    if now - _reported_at.get(key, -math.inf) < REPORT_SECONDS:
        return
    if len(_reported_at) >= _MAX_WORKERS:
        _reported_at.clear()
    _reported_at[key] = now
    try:
        queue.source.report_slots(worker_id, slots)
    except (StoreUnavailable, Error) as error:  # Redis can lease without the database.
        queue.engine.on_left_undone(error)


def _with_grace(queue: Queue, send: Exchange, request: LeaseRequest) -> LeaseReply:
    return queue.source.with_grace(lambda until: send(replace(request, reclaim_deadline=until)))


def _lease(queue: Queue, request: LeaseRequest, wait: float) -> LeaseReply:
    queue.recorder.seen(request.worker_id)
    reply = _with_grace(queue, queue.source.lease, request)
    if not reply.jobs and wait:
        maintain(queue)
    return reply


def _renew(call: ApiCall, leases: Sequence[Data]) -> list[bool]:
    queue, worker_id = call.queue, call.data.get("worker_id", "")
    tokens = [_track_lease(queue, lease["token"], worker_id) for lease in leases]
    if worker_id:
        queue.recorder.seen(worker_id)
    renewals = [
        Renewal(job_id=lease["id"], token=token.token, runtime=lease.get("runtime"))
        for lease, token in zip(leases, tokens, strict=True)
        if token is not None
    ]
    done = (
        queue.source.renew_many(renewals, call.data.get("visibility_timeout")) if renewals else []
    )
    if "stopping" in call.data:
        queue.source.mark_stopping(
            {one.token: one.job_id for one in renewals}, call.data["stopping"]
        )
    return _align(tokens, done)


def _finish(queue: Queue, outcomes: Sequence[Outcome]) -> list[bool]:
    """Save outcomes, replacing those that the store rejects as a local worker does."""
    try:
        return queue.finish(outcomes) if outcomes else []
    except DataRejected as error:
        if len(outcomes) == 1:
            return queue.finish([fallback_outcome(outcomes[0], error)])
    return [_finish(queue, [outcome])[0] for outcome in outcomes]


def _finish_one(call: ApiCall, kind: str) -> Data:
    [outcome] = _outcomes(call.queue, [{**call.data, "kind": kind}], worker_id="")
    return _done_or_409(call, outcome is not None and _finish(call.queue, [outcome])[0])


def _outcomes(queue: Queue, items: Sequence[Data], worker_id: str) -> list[Outcome | None]:
    """Return an outcome for each item, or None if its token is malformed or repeated."""
    outcomes: list[Outcome | None] = []
    seen = set()  # Engines disagree about which of two outcomes for one lease wins.
    for item in items:
        lease = _track_lease(queue, item["token"], worker_id)
        if lease is None or (item["id"], lease.token) in seen:
            outcomes.append(None)
            continue
        seen.add((item["id"], lease.token))
        # Error texts are truncated and escaped, because rejecting them would lose the outcome.
        outcome = Outcome(
            kind=OutcomeKind(item["kind"]),
            job_id=item["id"],
            token=lease.token,
            has_lock=lease.has_lock,
            delay=item.get("delay", 0.0),
            reason=storable(item.get("reason", ""), MAX_REASON),
            error_class=storable(item.get("error_class", ""), MAX_ERROR_CLASS),
            traceback=storable(item.get("traceback", ""), MAX_TRACEBACK),
            runtime=item.get("runtime"),
            **inferred_fields(item),
        )
        if "result" in item and outcome.kind is OutcomeKind.ACK:
            outcome = _with_result(queue, outcome, item["result"])
        outcomes.append(outcome)
    _identify_jobs(queue, filter(None, outcomes))
    return outcomes


def _identify_jobs(queue: Queue, outcomes: Iterable[Outcome]) -> None:
    """Look up the tasks of jobs that another server process leased, for their statistics."""
    unknown = (outcome for outcome in outcomes if not queue.recorder.knows_job(outcome.token))
    for outcome in islice(unknown, _MAX_LOOKUPS):
        if job := queue.engine.job(outcome.job_id):
            queue.recorder.identify(outcome.token, job.task_name, job.weight)


def _with_result(queue: Queue, outcome: Outcome, packed: Data) -> Outcome:
    try:
        value = unpack(packed, "result")
        return replace(outcome, result=dump_result(value, max_bytes=queue.config.max_result_bytes))
    except ValidationError as error:
        details: Data = describe_exception(error) | {"traceback": ""}
        return replace(outcome, kind=OutcomeKind.FAIL, **details)


def _track_lease(queue: Queue, client_token: str, worker_id: str) -> ClientToken | None:
    """Add a lease to this process's statistics. Return the decoded token, or None if malformed."""
    lease = decode_token(client_token)
    if lease is None:
        return None
    queue.recorder.track_lease(
        lease.token,
        lease.partition_key,
        worker_id,
        age=min(max(0.0, time.time() - lease.claimed_at), MAX_DELAY),
        lease_seconds=queue.config.lease_seconds,
    )
    return lease


def _align(items: Sequence[object | None], done: Sequence[bool]) -> list[bool]:
    """Return one result per item. Items that are None never reached the engine, and get False."""
    results = iter(done)
    return [item is not None and next(results) for item in items]


def _done_or_409(call: ApiCall, done: bool) -> Data:
    if not done:
        raise ApiError(
            409,
            f"You do not hold the lease on job {call.data['id']}. The lease expired or was already "
            "ended, or the token is wrong. Stop working on the job.",
            done=False,
        )
    return {"done": True}


def _jobs_response(
    queue: Queue, reply: LeaseReply, retry_after: int | None, **body: Any
) -> HttpResponse:
    if wait := reply.wait:
        body["rate_limit"] = {"seconds": wait.seconds, "whole_queue": wait.whole_queue}
    if retry_after is not None:
        response = json_response({**body, "retry_after": retry_after, "jobs": []})
        response["Retry-After"] = str(retry_after)
        return response
    items = [job_to_json(job, encode_token(job)) for job in reply.jobs]
    with suppress(ValueError):
        return json_response({**body, "jobs": items})
    # Another program stored arguments that aren't valid JSON, such as NaN. Fail those jobs.
    valid = []
    for job, item in zip(reply.jobs, items, strict=True):
        try:
            json_response(item)
        except ValueError as error:
            queue.fail(job, f"The job's arguments cannot be sent as JSON: {error}")
        else:
            valid.append(item)
    return json_response({**body, "jobs": valid})
