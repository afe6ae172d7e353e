"""Check the ``guide`` scenario's uploads that save a row and enqueue in one transaction."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field

KINDS = ("plain", "batch", "ordered")
BATCH_SIZE = 3
SLOW_SECONDS = 1

AFTER_COMMIT, AFTER_CLAIM, AFTER_PUSH = "after the commit", "after the claim", "after the push"
KILL_POINTS = (AFTER_COMMIT, AFTER_CLAIM, AFTER_PUSH)
AT_RANDOM = "at random"
OUTAGES = ("freeze", "restart")


@dataclass
class Upload:
    """One request. ``seconds`` is None until it ends, and ``status`` if it got no response."""

    user: str
    kind: str
    rolls_back: bool
    outage: str | None
    status: int | None = None
    seconds: float | None = None
    was_killed: bool = False
    ran_on_commit: bool = False
    callbacks: int = 0
    starts: Counter = field(default_factory=Counter)
    ended: set = field(default_factory=set)

    @property
    def is_done(self):
        return len(self.ended) == (BATCH_SIZE if self.kind == "batch" else 1)


class AtomicLedger:
    """What the users, the view and its jobs recorded. Each user has one ordered lock."""

    def __init__(self):
        self.uploads = {}
        self.answers = 0
        self.kills = Counter()
        self.last_web_pid = None
        self._ordered_starts = defaultdict(list)
        self._outage = None
        self._effective_outages = set()
        self._problems = []
        self._position = 0

    def update(self, entries):
        for entry in entries[self._position :]:
            self._update_uploads(entry)
            self._update_jobs(entry)
        self._position = len(entries)

    def _update_uploads(self, entry):
        match entry.what, *entry.words:
            case "sent", number, user, kind, rolls_back:
                self.uploads[number] = Upload(user, kind, rolls_back, self._outage)
            case "received", _:
                self.last_web_pid = entry.pid
            case "on commit", number, is_unsent:
                self.uploads[number].ran_on_commit = True
                if is_unsent:
                    self._effective_outages.add(self.uploads[number].outage)
            case "answered", number, status, seconds:
                self.answers += 1
                self.uploads[number].status, self.uploads[number].seconds = status, seconds
            case "web killed", number, point, is_unsent:
                self.uploads[number].was_killed = True
                self.kills[point] += 1
                if not is_unsent:
                    self._problems.append(f"Upload {number} had no unsent job {point}.")
            case "web killed at random", _:
                self.kills[AT_RANDOM] += 1
            case "redis outage", name:
                self._outage = name
                for upload in self.uploads.values():
                    if upload.seconds is None:
                        upload.outage = upload.outage or name

    def _update_jobs(self, entry):
        match entry.what, *entry.words:
            case "part started", number, part:
                upload = self.uploads[number]
                upload.starts[part] += 1
                if upload.kind == "ordered":
                    self._check_order(self._ordered_starts[upload.user], number)
            case "part ended", number, part:
                self.uploads[number].ended.add(part)
            case "called back", number, completed:
                self.uploads[number].callbacks += 1
                if not self.uploads[number].is_done or completed != BATCH_SIZE:
                    self._problems.append(f"Upload {number} called back before its jobs completed.")

    def _check_order(self, starts, number):
        """A user waits for each response, so their uploads commit in the order of the numbers."""
        previous = starts[-1] if starts else number
        if number < previous:
            self._problems.append(f"Ordered upload {number} started after upload {previous}.")
        elif number > previous and not self.uploads[previous].is_done:
            self._problems.append(f"Ordered upload {number} started during upload {previous}.")
        starts.append(number)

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
        counts = {
            "Atomic uploads": [len(uploads)],
            "Committed / rolled back": [len(committed), len(uploads) - len(committed)],
            "Batches / ordered": [kinds["batch"], kinds["ordered"]],
            "Web kills, before / after the push / at random": [
                kills[AFTER_COMMIT] + kills[AFTER_CLAIM],
                kills[AFTER_PUSH],
                kills[AT_RANDOM],
            ],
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
            *(f"No Redis {name} left a job in the database." for name in outages),
        ]


def _find_problems(upload, is_committed):
    if upload.status not in {200, None}:
        yield f"got status {upload.status}"
    elif (upload.status or upload.was_killed) and is_committed == upload.rolls_back:
        yield "was not rolled back" if is_committed else "has no row"
    if not is_committed:
        if upload.starts or upload.callbacks:
            yield "was rolled back, but its job ran"
        return
    if not upload.is_done:
        yield "was committed, but its job was lost"
    if upload.status and not upload.ran_on_commit:
        yield "skipped its on_commit() callback"
    if upload.kind == "batch" and upload.callbacks != 1:
        yield f"called back {upload.callbacks} times"
