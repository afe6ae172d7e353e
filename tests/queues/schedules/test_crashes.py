"""Each pair of a tenant and a due time gets exactly one job, although workers die."""

import random
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta
from zoneinfo import ZoneInfo

import pytest

from tests.contract.jobs import drain
from tests.queues.schedules.helpers import due_time
from tests.races.roles import Note
from tests.races.waiting import until
from vtrr_django import Queue, current_job
from vtrr_django.queues.schedules import run, scheduler

pytestmark = pytest.mark.extended

ZONES = ["Europe/Berlin", "Europe/London", "America/Nuuk", "Asia/Kolkata"]
TENANTS = {f"t{number}": ZONES[number % 4] for number in range(200)}


class Killed(BaseException):
    """Ends a run without any cleanup. Its open transaction rolls back."""


def expected_times(zone, start, end):
    """Find when the wall clock first reaches 01:30 and 02:30 of each day, without cronsim."""
    times = [start + timedelta(minutes=30 * n) for n in range(-1, 2 * (end - start).days * 24 + 1)]
    walls = {at: at.astimezone(ZoneInfo(zone)).replace(tzinfo=None) for at in times}
    days = {wall.date() for wall in walls.values()}
    targets = [datetime.combine(day, time(hour, 30)) for day in days for hour in (1, 2)]
    firsts = {next((at for at in times if walls[at] >= one), times[0]) for one in targets}
    return [at for at in firsts if at > start]


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb", "redis"])
@pytest.mark.parametrize("day", [(3, 28), (10, 24)])
def test_three_workers_are_killed_across_a_clock_change(make_queue, clock, monkeypatch, day):
    name, rng = make_queue().name, random.Random(day[0])
    start = clock.now = datetime(2026, *day, 12, tzinfo=UTC)
    countdown, kills, jobs = [0], Counter(), Counter()

    def may_die(place):
        countdown[0] -= 1
        if countdown[0] == 0:
            kills[place] += 1
            raise Killed

    def dying_after(function):
        return lambda *args: [function(*args), may_die(function.__name__)][0]

    def new_worker():
        worker = Queue(name)
        worker.schedule("s", Note(), cron="30 1,2 * * *", tenants=TENANTS.items)
        return worker

    monkeypatch.setattr(run, "CHUNK", 20)
    monkeypatch.setattr(run, "_MAX_PAUSE", 0)
    for owner, function in (
        (run.ScheduleRun, "load"),
        (run.Insertion, "write"),
        (run.ScheduleRun, "_save_chunk"),
    ):
        monkeypatch.setattr(owner, function, dying_after(getattr(owner, function)))
    monkeypatch.setattr(scheduler._RunThread, "start", lambda self: self.work())
    workers = [new_worker() for _ in range(3)]
    for half_hour in range(49):
        countdown[0] = rng.randrange(1, 4)
        for minute in (0, 2):  # The dead worker's claim has expired by the second.
            clock.now = start + timedelta(minutes=30 * half_hour + minute)
            for index in rng.sample(range(3), 3):
                alive, workers[index] = workers[index], new_worker()
                with suppress(Killed):
                    alive.scheduler.tick()
                    workers[index] = alive
            ready = drain(workers[0].engine, 100)
            jobs.update((job.partition_key, due_time(job.id)) for job in ready)
            if countdown[0] > 0:
                countdown[0], workers[rng.randrange(3)] = 0, new_worker()
                kills["while idle"] += 1

    times = {zone: expected_times(zone, start, start + timedelta(days=1)) for zone in ZONES}
    assert jobs == Counter((key, at) for key, zone in TENANTS.items() for at in times[zone])
    assert (kills.total(), len(kills)) == (49, 4)


def work(part):
    """Run a worker with a schedule, and report each job."""
    run.CHUNK = 20

    @part.queue.handler
    def note(message: Note):
        job = current_job()
        part.say("ran", job.id, job.partition_key)

    part.queue.schedule("s", note, every=2, tenants=lambda: TENANTS)
    part.queue.worker().run()


@pytest.mark.slow
def test_real_workers_in_real_time(make_queue, make_process_group):
    kills = 8
    queue = make_queue(LEASE_SECONDS=1, RECLAIM_INTERVAL=0.5, MAX_TIMEOUTS=None)
    group = make_process_group(queue)
    workers = [group.start(f"{__name__}:work") for _ in range(3)]

    def runs():
        group.check()
        found = {}
        for job_id, key in set(group.journal.said("ran")):  # A killed worker's jobs run again.
            found.setdefault(due_time(job_id), []).append(key)
        return found

    for number in range(1, kills + 1):
        until(lambda n=number: len(runs()) >= n, "a run to begin")
        for worker in workers[: 1 + number % 3]:
            group.kill(worker)
            workers[workers.index(worker)] = group.start(f"{__name__}:work")
    due = until(lambda: len(found := runs()) > kills and found, "a later run")
    until(lambda: all(len(runs()[at]) >= len(TENANTS) for at in due), "the runs to end")
    assert [sorted(runs()[at]) for at in due] == [sorted(TENANTS)] * len(due)
    assert {at.timestamp() % 2 for at in due} == {0}
