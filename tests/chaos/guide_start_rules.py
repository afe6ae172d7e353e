"""Check each start of a job in the ``guide`` scenario's second part."""


class StartRules:
    """Finds jobs that started although they were running, in the history or paused."""

    def __init__(self):
        self.paused_at = {}
        self._running = set()
        self._history = set()

    def update(self, entry):
        match entry.what, *entry.words:
            case "paused", user, timestamp:
                self.paused_at[user] = timestamp
            case "resuming", user:
                del self.paused_at[user]
            case "history", completed, _:
                self._history.update(completed)
            case (("part ended" | "part raised"), number, part):
                self._running.discard((number, part))

    def is_running(self, number, part):
        return (number, part) in self._running

    def start(self, user, number, part, job_id, leased_at):
        """Record a start, and yield what is wrong with it."""
        if self.is_running(number, part):
            yield "started while it was running"
        if job_id in self._history:
            yield "started although the history had it"
        if leased_at > self.paused_at.get(user, float("inf")):
            yield "was leased while its tenant was paused"
        self._running.add((number, part))
