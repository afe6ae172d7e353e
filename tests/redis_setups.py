"""Private Sentinel and Cluster deployments. Use them as context managers, or call close()."""

import itertools
import time
from contextlib import ExitStack, closing

import redis
from redis.crc import REDIS_CLUSTER_HASH_SLOTS, key_slot

from tests.own_redis import OwnRedis
from tests.ports import claim_port, give_back
from tests.races.waiting import until

HOST = "127.0.0.1"
FAST_SYNC = {"repl-diskless-sync-delay": 0}
DOCUMENTED = {"appendonly": "yes", "min-replicas-to-write": 1}


def send(server, *command):
    """Run a command and return its unparsed reply."""
    with server.client(protocol=2, decode_responses=True) as client:
        client.response_callbacks.clear()
        return client.execute_command(*command)


def wait_for_replica(master):
    """Wait until a replica acknowledges the master's writes."""
    until(lambda: "state=online" in send(master, "INFO", "replication"), "a replica", 60)
    with master.client() as client:
        pipeline = client.pipeline(transaction=False)
        assert pipeline.publish("sync", "").wait(1, 15_000).execute()[1]


class Setup(ExitStack):
    def __init__(self, *args, **kwargs):
        super().__init__()
        try:
            self.start(*args, **kwargs)
        except BaseException:
            self.close()
            raise

    def start_server(self, config, **options):
        return self.enter_context(closing(OwnRedis(config, **options)))


class SentinelSetup(Setup):
    """A master, a replica and three sentinels."""

    def start(self, config=DOCUMENTED):
        self.master = self.start_server(FAST_SYNC | config)
        self.replica = self.start_server(FAST_SYNC | config)
        send(self.replica, "REPLICAOF", HOST, self.master.port)
        wait_for_replica(self.master)
        # django-redis keeps one pool per LOCATION for the life of the process.
        self.name = f"jobs{self.master.port}"
        monitor = {
            "sentinel monitor": f"{self.name} {HOST} {self.master.port} 2",
            "sentinel down-after-milliseconds": f"{self.name} 2000",
            "sentinel failover-timeout": f"{self.name} 5000",
        }
        self.sentinels = [self.start_server(monitor, sentinel_of=self.master) for _ in range(3)]
        self.wait_until_stable()

    def cache(self):
        """Return the CACHES entry from docs/reference/stores.md."""
        return {
            "BACKEND": "django_redis.cache.RedisCache",
            "LOCATION": f"redis://{self.name}/0",
            "OPTIONS": {
                "CLIENT_CLASS": "django_redis.client.SentinelClient",
                "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
                "SENTINELS": [(HOST, sentinel.port) for sentinel in self.sentinels],
                "SOCKET_TIMEOUT": 5,
                "SOCKET_CONNECT_TIMEOUT": 3,
            },
        }

    def failover(self):
        """Run a planned failover, and wait until the old master is a replica."""
        until(self._request_failover, "Sentinel to accept the failover", 60)
        self._wait_for_promotion()
        self.wait_until_stable()

    def kill_master(self):
        """SIGKILL the master, restart it after the failover, and wait until it is a replica."""
        self.master.kill()
        self._wait_for_promotion()
        self.replica.start()
        self.wait_until_stable()

    def _request_failover(self):
        try:
            return send(self.sentinels[0], "SENTINEL", "FAILOVER", self.name)
        except redis.ResponseError as error:
            if not str(error).startswith(("NOGOODSLAVE", "INPROG")):
                raise
            return False

    def _wait_for_promotion(self):
        self.master, self.replica = self.replica, self.master
        self._wait_for("MASTER", {"port": str(self.master.port)})

    def wait_until_stable(self):
        wait_for_replica(self.master)
        self._wait_for("MASTER", {"flags": "master", "num-other-sentinels": "2"})
        self._wait_for("REPLICAS", {"flags": "slave", "role-reported": "slave"})

    def _wait_for(self, subject, expected):
        def agrees(sentinel):
            time.sleep(0.05)
            reply = send(sentinel, "SENTINEL", subject, self.name)
            fields = list(itertools.chain(*reply)) if subject == "REPLICAS" else reply
            return expected.items() <= set(zip(fields[::2], fields[1::2], strict=True))

        until(lambda: all(map(agrees, self.sentinels)), f"{subject} to be {expected}", 90)


class ClusterSetup(Setup):
    """Three masters that share the slots equally."""

    def start(self, config=None):
        self.config = FAST_SYNC | {"cluster-enabled": "yes"} | (config or {})
        self.nodes = []
        bounds = [REDIS_CLUSTER_HASH_SLOTS * n // 3 for n in range(4)]
        for first, end in itertools.pairwise(bounds):
            send(self._add_node(), "CLUSTER", "ADDSLOTS", *range(first, end))
        self.wait_until_stable()

    def _add_node(self):
        bus_port = claim_port()
        self.callback(give_back, bus_port)
        node = self.start_server(self.config | {"cluster-port": bus_port})
        send(node, "CLUSTER", "SET-CONFIG-EPOCH", len(self.nodes) + 1)
        for other in self.nodes:
            send(other, "CLUSTER", "MEET", HOST, node.port, bus_port)
        self.nodes.append(node)
        return node

    def wait_until_stable(self):
        until(
            lambda: all("cluster_state:ok" in send(n, "CLUSTER", "INFO") for n in self.nodes),
            "the cluster to form",
        )

    def url(self):
        return self.nodes[0].url()

    def owner(self, queue_name):
        """Return the node that stores a queue."""
        slot = key_slot(queue_name.encode())
        ranges = send(self.nodes[-1], "CLUSTER", "SLOTS")
        [port] = [master[1] for first, last, master, *_ in ranges if first <= slot <= last]
        return next(node for node in self.nodes if node.port == port)

    def add_replica(self, master):
        replica = self._add_node()
        self.wait_until_stable()
        send(replica, "CLUSTER", "REPLICATE", send(master, "CLUSTER", "MYID"))
        wait_for_replica(master)
        until(
            lambda: all("slave" in send(n, "CLUSTER", "NODES") for n in self.nodes),
            "all nodes to know the replica",
        )
        return replica

    def move_slot(self, queue_name, between_keys=lambda: time.sleep(0.02)):
        """Move a queue's slot to the next node, one key at a time."""
        slot = key_slot(queue_name.encode())
        source = self.owner(queue_name)
        target = self.nodes[(self.nodes.index(source) + 1) % 3]
        source_id, target_id = (send(node, "CLUSTER", "MYID") for node in (source, target))
        auth = ["AUTH", target.password] if target.password else []
        send(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", source_id)
        send(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", target_id)
        between_keys()
        while keys := send(source, "CLUSTER", "GETKEYSINSLOT", slot, 1):
            send(source, "MIGRATE", HOST, target.port, keys[0], 0, 10_000, *auth)
            between_keys()
        for node in dict.fromkeys([target, source, *self.nodes[:3]]):
            send(node, "CLUSTER", "SETSLOT", slot, "NODE", target_id)
        # If the next move started before the new epoch had spread, gossip could undo it.
        until(lambda: len(set(map(self._epoch, self.nodes))) == 1, "the nodes to agree")

    def _epoch(self, node):
        return send(node, "CLUSTER", "INFO").split("cluster_current_epoch:")[1].split()[0]
