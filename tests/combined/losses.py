"""Make a shared Redis lose the data of one queue."""

from vtrr_django.models import CompletedJob

KINDS = ("flush", "snapshot", "keys")


class RedisData:
    """One queue's keys, and snapshots of them. The first is from before its first job."""

    def __init__(self, queue):
        self._name, commands = queue.name, queue.engine.commands
        self._client, self._keys = commands.client, commands.keys
        self._snapshots = []
        self.save_snapshot()

    def _dump(self):
        return {key: data for key in self._keys.values() if (data := self._client.dump(key))}

    def save_snapshot(self):
        self._snapshots.append(self._dump())

    def lose(self, kind, picks):
        """``picks`` are numbers that choose the keys, or the snapshot."""
        keys = list(self._dump())
        if not keys:
            return
        if kind == "keys":
            keys = [keys[pick % len(keys)] for pick in picks]
        self._client.delete(*keys)
        if kind == "snapshot":
            index = len(self._snapshots) - 1 - picks[0] % len(self._snapshots)
            for key, data in self._snapshots[index].items():
                self._client.restore(key, 0, data)
            if self._client.hexists(self._keys["state"], "server"):
                self._client.hset(self._keys["state"], "server", "before a restart")

    def is_archived(self, job_id):
        return CompletedJob.objects.filter(queue=self._name, id=job_id).exists()
