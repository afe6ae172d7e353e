"""The Redis engine under test: on a real server, or on fakeredis if there is none."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, ClassVar

import fakeredis
import redis

from tests import services
from tests.contract.stores import Store
from tests.own_redis import OwnRedis
from tests.races.faults import RedisServer, Server
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.redis.codec import text
from vtrr_django.engines.redis.engine import RedisEngine
from vtrr_django.engines.redis.keys import key_names
from vtrr_django.models import CompletedJob, FailedJob

# Leases, due times and what was written down about leases, all so much earlier.
_SET_BACK = """
local back, only = tonumber(ARGV[1]), ARGV[2]
local count = 0
local function holder(id)
  return string.match(redis.call('HGET', KEYS[3], id) or '', '^%d+ %S+ (.*)$')
end
for position, key in ipairs({KEYS[1], KEYS[2]}) do
  local all = redis.call('ZRANGE', key, 0, -1, 'WITHSCORES')
  for index = 1, #all, 2 do
    if only == '' or (position == 1 and holder(all[index]) == only) then
      redis.call('ZADD', key, string.format('%.17g', tonumber(all[index + 1]) - back), all[index])
      count = count + 1
    end
  end
end
if only == '' then
  local info = redis.call('HGETALL', KEYS[3])
  for index = 1, #info, 2 do
    local claimed, rest = string.match(info[index + 1], '^(%d+)( .*)$')
    redis.call('HSET', KEYS[3], info[index],
      string.format('%.0f', tonumber(claimed) - back * 1e6) .. rest)
  end
  local function earlier(hex) return string.format('%016x', tonumber(hex, 16) - back * 1e6) end
  local members, groups = redis.call('ZRANGE', KEYS[4], 0, -1), redis.call('ZRANGE', KEYS[5], 0, -1)
  redis.call('DEL', KEYS[4])
  for _, member in ipairs(members) do
    local at = string.find(member, string.char(0), 1, true) + 2
    redis.call('ZADD', KEYS[4], 0, string.sub(member, 1, at) ..
      earlier(string.sub(member, at + 1, at + 16)) .. string.sub(member, at + 17))
  end
  for _, group in ipairs(groups) do redis.call('ZINCRBY', KEYS[5], -back, group) end
  local function before(time) return time == '' and '' or string.format('%d', time - back * 1e6) end
  for _, name in ipairs(redis.call('HKEYS', KEYS[6])) do
    local rates, empty_at, throttled_until =
      string.match(redis.call('HGET', KEYS[6], name), '^(.*)|(%d*)|(%d*)$')
    redis.call('HSET', KEYS[6], name,
      rates .. '|' .. before(empty_at) .. '|' .. before(throttled_until))
  end
  for _, name in ipairs(redis.call('ZRANGE', KEYS[7], 0, -1)) do
    redis.call('ZINCRBY', KEYS[7], -back * 1e6, name)
  end
  for _, name in ipairs(redis.call('HKEYS', KEYS[9])) do
    local batches = string.gsub(redis.call('HGET', KEYS[9], name), '(%d+)( %d+)',
      function(claimed, jobs) return before(claimed) .. jobs end)
    redis.call('HSET', KEYS[9], name, batches)
  end
  local throttled_until = redis.call('HGET', KEYS[8], 'throttled_until')
  if throttled_until then
    redis.call('HSET', KEYS[8], 'throttled_until', before(throttled_until))
  end
end
return count
"""

_fake = fakeredis.FakeServer()


class FakeRedisEngine(RedisEngine):
    """The engine on a Redis that lives in this process, with decoded responses."""

    def __init__(self, name: str, config: QueueConfig) -> None:
        client = fakeredis.FakeRedis(server=_fake, decode_responses=True)
        super().__init__(name, config, client)


class RedisStore(Store):
    """The Redis engine, its history in the default database of ``tests.settings``."""

    name = "redis"
    joins = False
    defaults: ClassVar[dict[str, Any]] = {}

    def __init__(self) -> None:
        # CI never falls back to fakeredis: a missing server must fail there.
        self.shared = services.in_ci() or services.why_missing("redis") is None
        self.services = ("redis",) if self.shared else ()
        self._place: dict[str, Any] = {"CACHE": "vtrr"}
        self._own: OwnRedis | None = None
        self._queues: set[str] = set()

    def settings(self, **more: Any) -> dict[str, Any]:
        if self.shared:
            return {"ENGINE": "redis", **self._place, **self.defaults, **more}
        path = f"{FakeRedisEngine.__module__}.{FakeRedisEngine.__qualname__}"
        return {"ENGINE": path, **more}

    def use_own_server(self, start: Callable[[], OwnRedis]) -> None:
        self._own = start()
        self.shared = True
        self._place = {"URL": f"{self._own.url()}?socket_timeout=3"}

    def server(self) -> Server:
        assert self._own is not None, "Mark this test with disrupts_store."
        return RedisServer(self._own)

    def new_name(self) -> str:
        name = super().new_name()
        self._queues.add(name)
        return name

    def engine(self, **config: Any) -> RedisEngine:
        return self.engine_named(self.new_name(), **config)

    def engine_named(self, name: str, **config: Any) -> RedisEngine:
        if self.shared:
            return RedisEngine(name, QueueConfig(options=self._place, **config))
        return FakeRedisEngine(name, QueueConfig(**config))

    def _client(self, queue: str) -> tuple[redis.Redis, dict[str, str]]:
        self._queues.add(queue)
        return self.engine_named(queue).commands.client, key_names(queue, hash_tag=False)

    def _set_back(self, queue: str, seconds: float, worker_id: str) -> int:
        client, keys = self._client(queue)
        names = [keys[key] for key in ("inflight", "scheduled", "lease_info", "due", "due_groups")]
        names += [keys[key] for key in ("limits", "blocked", "state", "prefetched")]
        return int(client.eval(_SET_BACK, len(names), *names, seconds, worker_id))

    def advance(self, queue: str, seconds: float) -> None:
        self._set_back(queue, seconds, "")

    def lapse(self, queue: str, worker_id: str) -> int:
        return self._set_back(queue, 3600, worker_id)

    def history(self, queue: str) -> dict[str, list[dict[str, Any]]]:
        self.engine_named(queue).archive(1_000_000)
        return {
            "completed": list(CompletedJob.objects.filter(queue=queue).order_by("seq").values()),
            "failed": list(FailedJob.objects.filter(queue=queue).order_by("seq").values()),
        }

    def live(self, queue: str) -> dict[str, dict[str, Any]]:
        client, keys = self._client(queue)

        hashes = ("task", "inflight_task", "meta", "details", "timeouts", "lease_info", "msg_id")
        # At one moment: workers may be at it.
        with client.pipeline(transaction=True) as pipe:
            for key in hashes:
                pipe.hgetall(keys[key])
            for key in ("scheduled", "inflight"):
                pipe.zrange(keys[key], 0, -1, withscores=True)
            *found, due, ends = pipe.execute()
        hash_of = {
            key: {text(name): text(value) for name, value in one.items()}
            for key, one in zip(hashes, found, strict=True)
        }
        scheduled = {text(job_id): datetime.fromtimestamp(at, UTC) for job_id, at in due}
        expiry = {text(job_id): datetime.fromtimestamp(end, UTC) for job_id, end in ends}
        inflight, meta = hash_of["inflight_task"], hash_of["meta"]
        details, timeouts, holders = (hash_of[k] for k in ("details", "timeouts", "lease_info"))
        holders = {job_id: info for job_id, info in holders.items() if job_id in inflight}
        msg_ids = {job_id: msg_id for msg_id, job_id in hash_of["msg_id"].items()}
        rows = {}
        for job_id in sorted([*hash_of["task"], *inflight]):
            waits = "scheduled" if job_id in scheduled else "ready"
            rows[job_id] = {
                "id": job_id,
                "state": "leased" if job_id in inflight else waits,
                "partition_key": meta[job_id].partition(":")[2],
                "delivery_count": int(details.get(job_id, "0").partition(" ")[0]),
                "timeouts": int(timeouts.get(job_id, "0")),
                "msg_id": msg_ids.get(job_id),
                "scheduled_at": scheduled.get(job_id),
                "lease_expires_at": expiry.get(job_id),
                "claimed_by": holders.get(job_id, "  ").split(" ", 2)[2] or None,
            }
        return rows

    def remembered(self, queue: str) -> set[str]:
        client, keys = self._client(queue)
        return {text(one) for one in client.hkeys(keys["partition"])} - {"\0counted"}

    def close(self) -> None:
        super().close()
        for queue in self._queues:
            client, keys = self._client(queue)
            client.delete(*keys.values())
