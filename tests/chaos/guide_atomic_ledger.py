"""Check the ``guide`` scenario's uploads that save a row and enqueue in one transaction."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field

from tests.chaos.guide_start_rules import StartRules

KINDS = ("plain", "batch", "ordered")
BATCH_SIZE = 3
CALLBACK = "callback"
"""The part of an upload that its batch's callback records. Other parts are numbers."""

SLOW_SECONDS = 1

AFTER_COMMIT, BEFORE_PUSH, AFTER_PUSH = "after the commit", "before the push", "after the push"
KILL_POINTS = (AFTER_COMMIT, BEFORE_PUSH, AFTER_PUSH)
AT_RANDOM = "at random"
KILL, FLUSH, SNAPSHOT, KEY, KEYS = "kill", "flush", "old snapshot", "one key", "several keys"
LOSSES = (KILL, FLUSH, SNAPSHOT, KEY, KEYS)
OUTAGES = ("freeze", KILL)


@dataclass
class Upload:
    """One request. ``seconds`` is None until it ends, and ``status`` if it got no response.

    ``removed`` has the parts that must not start, and ``excused`` those that a purge may have
    deleted. ``pause`` is when its tenant's pause began, if it was sent during one.
    """

    user: str
    kind: str
    rolls_back: bool
    outage: str | None
    pause: float | None
    status: int | None = None
    seconds: float | None = None
    was_killed: bool = False
    job_ids: list | None = None
    callback_ids: set = field(default_factory=set)
    called_back_after: int | None = None
    starts: Counter = field(default_factory=Counter)
    ended: set = field(default_factory=set)
    removed: set = field(default_factory=set)
    excused: set = field(default_factory=set)

    @property
    def parts(self):
        return {*range(BATCH_SIZE if self.kind == "batch" else 1)}

    @property
    def is_done(self):
        return self.parts <= self.ended | self.removed | self.excused


class AtomicLedger:
    """What the users, the operator, the view and its jobs recorded. Each user has one ordered lock.

    ``waiting`` has the accepted uploads that have neither started nor been removed.
    """

    def __init__(self):
        self.uploads = {}
        self.waiting = set()
        self.answers = self.pauses = 0
        self.kills, self.losses = Counter(), Counter()
        self.last_web_pid = None
        self._rules = StartRules()
        self._ordered_starts = defaultdict(list)
        self._purged = []
        self._outage = None
        self._faults_begun = self._faults_ended = 0
        self._effective_outages = set()
        self._problems = []
        self._position = 0

    def update(self, entries):
        for entry in entries[self._position :]:
            self._rules.update(entry)
            self._update_uploads(entry)
            self._update_faults(entry)
            self._update_operations(entry)
            self._update_jobs(entry)
        self._position = len(entries)

    def accepted_in_pause(self, user):
        """Return the uploads that were sent and accepted during the user's current pause."""
        pause = self._rules.paused_at.get(user, "none")
        uploads = {number: self.uploads[number] for number in sorted(self.waiting)}
        return [n for n, one in uploads.items() if (one.user, one.pause) == (user, pause)]

    def _update_uploads(self, entry):
        match entry.what, *entry.words:
            case "sent", number, user, kind, rolls_back:
                pause = self._rules.paused_at.get(user)
                self.uploads[number] = Upload(user, kind, rolls_back, self._outage, pause)
            case "received", _:
                self.last_web_pid = entry.pid
            case "on commit", number, job_ids:
                self.uploads[number].job_ids = job_ids
                if self._outage:
                    self._effective_outages.add(self._outage)
            case "answered", number, status, seconds:
                self.answers += 1
                upload = self.uploads[number]
                upload.status, upload.seconds = status, seconds
                if status == 200 and not (upload.rolls_back or upload.starts or upload.excused):
                    self.waiting.add(number)

    def _update_faults(self, entry):
        match entry.what, *entry.words:
            case "web killed", number, point:
                self.uploads[number].was_killed = True
                self.kills[point] += 1
            case "web killed at random", _:
                self.kills[AT_RANDOM] += 1
            case "redis outage", None:
                self._outage = None
                self._faults_ended += 1
            case "redis outage", name:
                self._outage = name
                self._faults_begun += 1
                for upload in self.uploads.values():
                    if upload.seconds is None:
                        upload.outage = upload.outage or name
            case "loss began", name, _:
                self.losses[name] += 1
                self._faults_begun += 1
            case "loss ended", _, _:
                self._faults_ended += 1

    def _update_operations(self, entry):
        match entry.what, *entry.words:
            case "paused", _, _:
                self.pauses += 1
            case "cancelled", number, part:
                self.uploads[number].removed.add(part)
                if self.uploads[number].is_done:
                    self.waiting.discard(number)
            case "purging", user:
                self._purged = self.accepted_in_pause(user)
            case "purged", user:
                self._record_purge(user)

    def _record_purge(self, user):
        """A purge only returns a count. It must have deleted what was accepted during the pause."""
        for number, upload in self.uploads.items():
            if upload.user != user:
                continue
            self.waiting.discard(number)
            if number in self._purged:
                upload.removed |= upload.parts
            elif not upload.callback_ids:
                upload.excused |= {*upload.parts, CALLBACK}

    def _update_jobs(self, entry):
        match entry.what, *entry.words:
            case "part started", number, part, job_id, leased_at:
                upload = self.uploads[number]
                problems = [*self._rules.start(upload.user, number, part, job_id, leased_at)]
                if part in upload.removed:
                    problems.append("started after it was removed")
                self._problems += [f"Job {job_id} of upload {number} {one}." for one in problems]
                upload.starts[part] += 1
                self.waiting.discard(number)
                if upload.kind == "ordered":
                    self._check_order(self._ordered_starts[upload.user], number)
            case "part ended", number, part:
                self.uploads[number].ended.add(part)
            case "called back", number, job_id, counts:
                problems = self._check_callback(self.uploads[number], job_id, counts)
                self._problems += [f"Upload {number} {one}." for one in problems]

    def _check_order(self, starts, number):
        """A user waits for each response, so their uploads commit in the order of the numbers."""
        previous = starts[-1] if starts else number
        is_over = self.uploads[previous].is_done and not self._rules.is_running(previous, 0)
        if number < previous:
            self._problems.append(f"Ordered upload {number} started after upload {previous}.")
        elif number > previous and not is_over:
            self._problems.append(f"Ordered upload {number} started during upload {previous}.")
        starts.append(number)

    def _check_callback(self, upload, job_id, counts):
        """Like any job, a callback may run again after a fault of Redis."""
        if job_id in upload.callback_ids and upload.called_back_after == self._faults_begun:
            yield "called back again without a fault"
        upload.callback_ids.add(job_id)
        upload.called_back_after = self._faults_ended

        completed = (upload.parts & upload.ended) - upload.removed
        is_right = (
            len(completed - upload.excused) <= counts["completed"] <= len(completed)
            and counts["completed"] + counts["cancelled"] == counts["total"] == BATCH_SIZE
            and counts["failed"] == counts["pending"] == 0
        )
        if not upload.is_done:
            yield "called back before its jobs completed"
        elif not is_right:
            yield f"called back with the wrong counts: {counts}"

    def evaluate(self, committed):
        """Return table columns and problems. ``committed`` has the numbers of the saved rows."""
        problems = [
            f"Upload {number} {problem}."
            for number, upload in self.uploads.items()
            for problem in _find_problems(upload, number in committed)
        ]
        uploads, kills = self.uploads.values(), self.kills
        during = [upload for upload in uploads if upload.outage]
        slow = sum(upload.seconds > SLOW_SECONDS for upload in during)
        problems += self._problems + self._find_missing_faults()
        if slow > len(during) / 2:
            problems.append(f"Most uploads during the outages were slow: {slow} of {len(during)}.")
        dropped = sum(upload.status is None and not upload.was_killed for upload in uploads)
        if dropped > kills[AT_RANDOM]:
            problems.append(f"{dropped} uploads got no response, which is more than the kills.")

        kinds = Counter(self.uploads[number].kind for number in committed)
        lost = sum(not self.uploads[number].is_done for number in committed)
        repeated = sum(count > 1 for upload in uploads for count in upload.starts.values())
        removed = sum(len(upload.removed) for upload in uploads)
        counts = {
            "Atomic uploads": [len(uploads)],
            "Committed / rolled back": [len(committed), len(uploads) - len(committed)],
            "Batches / ordered": [kinds["batch"], kinds["ordered"]],
            "Web kills, before / after the push / at random": [
                kills[AFTER_COMMIT] + kills[BEFORE_PUSH],
                kills[AFTER_PUSH],
                kills[AT_RANDOM],
            ],
            f"Redis losses, {' / '.join(LOSSES)}": [self.losses[name] for name in LOSSES],
            "Pauses / removed jobs": [self.pauses, removed],
            f"During outages / over {SLOW_SECONDS} s": [len(during), slow],
            "Rows without their jobs": [lost],
            "Their jobs that ran twice": [repeated],
        }
        columns = {name: " / ".join(f"{n:,}" for n in values) for name, values in counts.items()}
        return columns, problems

    def _find_missing_faults(self):
        points = [point for point in (*KILL_POINTS, AT_RANDOM) if not self.kills[point]]
        outages = [name for name in OUTAGES if name not in self._effective_outages]
        return [
            *(f"No web process was killed {point}." for point in points),
            *(f"No upload committed during a Redis {name}." for name in outages),
        ]


def _find_problems(upload, is_committed):
    if upload.status not in {200, None}:
        yield f"got status {upload.status}"
    elif (upload.status or upload.was_killed) and is_committed == upload.rolls_back:
        yield "was not rolled back" if is_committed else "has no row"
    if not is_committed:
        if upload.starts:
            yield "was rolled back, but its job ran"
        return
    if not upload.is_done:
        yield "was committed, but its job was lost"
    if upload.status and upload.job_ids is None:
        yield "skipped its on_commit() callback"
    callbacks = len(upload.callback_ids)
    if upload.kind == "batch" and callbacks != 1 and (callbacks or CALLBACK not in upload.excused):
        yield f"had {callbacks} callback jobs"
