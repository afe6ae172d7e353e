"""Workers without Django settings, behind a real server, while everything is killed."""

from __future__ import annotations

import asyncio
import threading
from collections import Counter, defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests import services
from tests.api.server import running_server
from tests.client.processes import SECRET, RemoteProcess, Server
from tests.client.remote import Upload
from tests.races.journal import Journal
from tests.races.threads import Background
from tests.races.waiting import PATIENCE, until
from vtrr_django import ConfigurationError, StoreUnavailable, UnknownQueueError, get_queue
from vtrr_django.client import Liteworks, RemoteQueue
from vtrr_django.models import Job, Nonce

HEAVY, LIGHT = 120, 10
TENANTS = [f"light-{number}" for number in range(4)]
CLIENTS = ["one", "two", "three"]
LEASE_SECONDS = 3600


@pytest.fixture
def journal(tmp_path):
    made = Journal(tmp_path / "journal")
    yield made
    made.close()


@pytest.mark.stores(slow=["sqlite", "postgres", "redis"])
def test_all_jobs_end_once_and_fairly_whoever_is_killed(
    store, make_queue, start_server, settings, tmp_path, journal
):
    if not store.shared:
        services.need("redis")
    name = make_queue(COMPLETED_RETENTION=None, RECLAIM_INTERVAL=0.5).name
    settings.VTRR = {**settings.VTRR, "SECRET": SECRET}
    server = start_server()
    uploads = publish(server, name)
    clients = [start_client(tmp_path, server, name, worker_id) for worker_id in CLIENTS]

    def wait_for(count: int, what: str, look: Callable[[], list[Any]]) -> None:
        told = "".join(client.told for client in clients)
        until(lambda: len(look()) >= count, lambda: f"{count} jobs to {what}: {told}")

    try:
        wait_for(3, "start", lambda: {worker for *_, worker in journal.said("start")})
        clients[0].kill()
        (tmp_path / "go").touch()
        wait_for(30, "start", lambda: journal.said("start"))
        server.stop()
        server.start()
        wait_for(90, "start", lambda: journal.said("start"))
        server.kill()
        server.start()
        until(lambda: not get_queue(name).depth().ready, "the backlog to be leased")
        # Expire the leases of the killed client, and those whose response was lost.
        store.advance(name, LEASE_SECONDS + 1)
        wait_for(len(uploads), "end", lambda: store.history(name)["completed"])
        summaries = [client.stop() for client in clients[1:]]
    finally:
        for client in clients:
            client.kill()

    history = store.history(name)
    assert sorted(row["id"] for row in history["completed"]) == sorted(uploads)
    assert not history["failed"]
    assert not store.live(name)
    assert all(summary["succeeded"] for summary in summaries)
    # What the killed client ran, and what the others could not say or hear while there was no
    # server: a job or two of each.
    late = {uploads[row["id"]] for row in history["completed"] if row["timeouts"]}
    assert 1 <= len(late) <= 3 * len(CLIENTS)
    starts = [(tenant, number) for tenant, number, _ in journal.said("start")]
    check_runs(starts, {uploads[row["id"]]: row["timeouts"] for row in history["completed"]})
    check_fairness(starts, late)


def publish(server: Server, name: str) -> dict[str, tuple[str, int]]:
    """Publish all jobs, the heavy tenant's first; return what each is about, by its id."""
    heavy = [("heavy", number) for number in range(HEAVY)]
    light = [(tenant, number) for tenant in TENANTS for number in range(LIGHT)]
    with RemoteQueue(name, base_url=server.url, secret=SECRET) as queue:
        ids = queue.publish_many([Upload(*one) for one in heavy], partition_key="heavy")
        messages = [(Upload(*one), {"partition_key": one[0]}) for one in light]
        ids += asyncio.run(queue.apublish_many(messages))
        assert queue.stats()["ready"] == len(set(ids)) == HEAVY + LIGHT * len(TENANTS)
    return dict(zip(ids, heavy + light, strict=True))


def start_client(folder: Path, server: Server, name: str, worker_id: str) -> RemoteProcess:
    return RemoteProcess(
        folder,
        {
            "url": server.url,
            "secret": SECRET,
            "queue": name,
            "visibility_timeout": LEASE_SECONDS,
            "worker_id": worker_id,
            "journal": str(folder / "journal"),
        },
    )


def check_runs(starts: list[tuple[str, int]], timeouts: dict[tuple[str, int], int]) -> None:
    """Check that nothing ran again but what somebody had held until its lease ran out."""
    counted = Counter(starts)
    assert counted.keys() == timeouts.keys()
    twice = {job: count for job, count in counted.items() if count > 1 + timeouts[job]}
    assert not twice, {job: (count, timeouts[job]) for job, count in twice.items()}


def check_fairness(starts: list[tuple[str, int]], late: set[tuple[str, int]]) -> None:
    """Check the ranks of light jobs; those whose lease ran out joined the end of their line."""
    ranks: dict[str, dict[int, int]] = defaultdict(dict)
    for rank, (tenant, number) in enumerate(starts, 1):
        ranks[tenant].setdefault(number, rank)
    allowance = 2 * (len(CLIENTS) + 1)  # the bound of SFQ(D) for weights and shares of 1
    for tenant in TENANTS:
        assert len(ranks[tenant]) == LIGHT
        for place in range(LIGHT):
            if (tenant, place) not in late:
                most = place + 1 + len(TENANTS) * (place + allowance)
                assert ranks[tenant][place] <= most, (tenant, place)


def test_a_long_poll_and_configuration_errors_on_a_real_server(transactional_db, tmp_path):
    with (
        running_server(tmp_path, vtrr={"SECRET": SECRET}) as server,
        RemoteQueue(base_url=server.address, secret=SECRET) as queue,
    ):
        claim = Background(lambda: queue.lease(1, "waiting", wait=20))
        server.wait_for_polling("waiting", lambda: not claim.runs)
        job_id = queue.publish(Upload("a", 1))
        [job] = claim.result()
        assert job.id == job_id
        assert Nonce.objects.count() == 2, "The client had to repeat the claim."
        assert queue.ack(job)

        for secret in ("a guess", None):
            with pytest.raises(ConfigurationError, match="secret"):
                Liteworks(base_url=server.address, secret=secret).stats()
        with pytest.raises(UnknownQueueError, match="nowhere"):
            Liteworks("nowhere", server.address, SECRET).stats()
        with pytest.raises(ConfigurationError, match="base_url"):
            Liteworks(base_url=f"{server.address}/deeper/and", secret=SECRET).stats()


@pytest.mark.slow
def test_a_publish_whose_server_is_killed_on_the_way_is_one_job(
    transactional_db, start_server, settings
):
    settings.VTRR = {"SECRET": SECRET}
    server = start_server()
    ended = threading.Event()

    def publish(tenant: str) -> list[str]:
        ids = []
        with RemoteQueue(base_url=server.url, secret=SECRET) as queue:
            while not ended.is_set():
                ids.append(queue.publish(Upload(tenant, len(ids)), partition_key=tenant))
        return ids

    with ThreadPoolExecutor(3) as pool:
        published = [pool.submit(publish, tenant) for tenant in ("a", "b", "c")]
        try:
            for _ in range(2):
                goal = Job.objects.count() + 10
                until(lambda goal=goal: Job.objects.count() >= goal, "more jobs to be published")
                server.kill()
                server.start()
        finally:
            ended.set()
        ids = [job_id for one in published for job_id in one.result(PATIENCE)]
    with RemoteQueue(base_url=server.url, secret=SECRET) as queue:
        assert queue.stats()["ready"] == len(set(ids)) == len(ids)


def test_without_patience_a_publisher_is_told_at_once(closed_url):
    with (
        RemoteQueue(base_url=closed_url, patience=0) as queue,
        pytest.raises(StoreUnavailable),
    ):
        queue.publish(Upload("a", 1))
