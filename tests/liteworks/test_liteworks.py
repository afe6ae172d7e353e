"""Programs written for liteworks."""

import signal
import socket
import sqlite3
from contextlib import closing

import httpx
import pytest

from tests.api.server import announced_url
from tests.contrib.liteworks.files import File
from tests.docs.pages import blocks
from tests.races.waiting import WAIT_TIMEOUT, until
from vtrr_django import VTRRError
from vtrr_django.liteworks import Liteworks, Worker, serve


def is_listening(url):
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", httpx.URL(url).port)) == 0


def test_documented_example(programs):
    [code] = blocks("reference/standalone", "python")
    assert programs.start("-c", code).end().out == "Emailing ann@example.com\n"


@pytest.mark.slow
def test_local_files_need_no_project(programs):
    assert (
        programs.output("""
        import asyncio
        queue = Liteworks("data")

        @queue.handler(policy=RetryPolicy(max_retries=1))
        def handle(message: SendEmail):
            if message.to == "busy":
                raise Snooze(seconds=3600)
            if message.to == "invalid":
                raise Discard("No such address")

        asyncio.run(queue.apublish(SendEmail("ann")))
        queue.publish(SendEmail("busy"))
        queue.publish(SendEmail("invalid"))
        queue.publish(SendEmail("later"), scheduled_at=time.time() + 3600)
        queue.worker(burst=True).run()
        for stats in queue.stats(), asyncio.run(queue.astats()):
            timestamp = stats["recent_runs"][0]["completed_at"]
            print(stats["completed"], stats["failed"], stats["scheduled"], type(timestamp).__name__)
    """)
        == ["1 1 2 float"] * 2
    )
    assert programs.queue_files() == ["default.db"]


@pytest.mark.slow
def test_local_files_are_separate_from_a_projects_queues(programs):
    (programs.folder / "settings.py").write_text(
        'INSTALLED_APPS = ["vtrr_django"]\nDATABASE_ROUTERS = ["vtrr_django.routers.VTRRRouter"]'
    )
    code = """
        import django
        first, second = Liteworks("data"), Liteworks("other")
        django.setup()
        first.publish(SendEmail("ann"))
        print(first.stats()["ready"], second.stats()["ready"])
        print(*django.db.connections)  # The databases that the test runner blocks and flushes.
    """
    assert programs.output(code, DJANGO_SETTINGS_MODULE="settings") == ["1 0", "default"]


@pytest.mark.slow
def test_processes_share_a_new_file_after_a_crash_during_its_creation(programs):
    crash = programs.python("""
        import os
        from django.db.migrations.recorder import MigrationRecorder
        MigrationRecorder.record_applied = lambda *args: os._exit(9)
        Liteworks("data").stats()
    """)
    assert crash.end().status == 9
    publishers = [programs.python('Liteworks("data").publish(SendEmail("a"))') for _ in range(3)]
    assert [process.end().status for process in publishers] == [0, 0, 0]
    assert programs.output('print(Liteworks("data").stats()["ready"])') == ["3"]


@pytest.mark.slow
def test_forked_process_can_use_a_file_that_its_parent_used(programs):
    programs.output("""
        import multiprocessing
        fork = multiprocessing.get_context("fork")
        queue = Liteworks("data")
        queue.publish(SendEmail("parent"))
        child = fork.Process(target=lambda: queue.publish(SendEmail("child")))
        child.start()
        child.join()
    """)
    assert programs.output('print(Liteworks("data").stats()["ready"])') == ["2"]


@pytest.mark.slow
def test_server_in_a_thread_shares_the_files_and_ends_with_the_program(programs):
    program = programs.python("""
        import threading
        queue = Liteworks("data", secret="s3cret")
        queue.handler(send_email)
        threading.Thread(target=queue.serve, args=(0, "127.0.0.1"), daemon=True).start()
        queue.worker().run()
    """)
    url = announced_url(program)
    job = {"task": "SendEmail", "kwargs": {"to": "ann@example.com"}}
    assert httpx.post(f"{url}/default/jobs", json=job).status_code == 401
    httpx.post(f"{url}/default/jobs", json=job, auth=("", "s3cret"), timeout=WAIT_TIMEOUT)
    until(lambda: "ann@example.com" in program.out, "the job to run")

    program.signal(signal.SIGKILL)
    until(lambda: not is_listening(url), "the server to stop")


@pytest.mark.slow
def test_serve_returns_after_an_interrupt(programs):
    program = programs.python('serve("data", port="0")')
    url = announced_url(program)
    program.signal(signal.SIGINT)
    assert program.end().status == 0
    assert not is_listening(url)


@pytest.mark.slow
def test_serve_raises_if_the_server_cannot_start(tmp_path, capfd):
    (tmp_path / "file").touch()
    with pytest.raises(VTRRError, match="exited with status 1"):
        serve(tmp_path / "file" / "data", port=0)
    assert "Not a directory" in capfd.readouterr().err


@pytest.mark.slow
def test_forked_process_rejects_a_file_that_a_running_thread_had_open(programs):
    result = programs.python("""
        import multiprocessing, warnings
        from concurrent.futures import ThreadPoolExecutor
        warnings.simplefilter("ignore", DeprecationWarning)
        queue = Liteworks("data")

        def fork():
            child = multiprocessing.get_context("fork").Process(target=queue.stats)
            child.start()
            child.join()
            print(child.exitcode, flush=True)

        with ThreadPoolExecutor() as pool:
            pool.submit(queue.stats).result()
            fork()
        fork()
    """).end()
    assert result.out.split() == ["1", "0"]
    assert '"spawn" start method' in result.err


@pytest.mark.slow
def test_deleted_directory_is_recreated(programs):
    assert programs.output("""
        import shutil
        queue = Liteworks("data")
        queue.handler(send_email)
        for to in "ann", "bob":
            queue.publish(SendEmail(to))
            queue.worker(burst=True).run()
            shutil.rmtree("data")
    """) == ["ann", "bob"]


@pytest.mark.slow
def test_first_use_from_several_threads_with_event_loops(programs):
    assert programs.output("""
        import asyncio
        from concurrent.futures import ThreadPoolExecutor

        async def publish():
            queue = Liteworks("data")
            queue.publish(SendEmail("ann"))
            return queue.stats()["ready"]

        with ThreadPoolExecutor(4) as pool:
            print(max(pool.map(asyncio.run, [publish() for _ in range(4)])))
    """) == ["4"]


def test_task_options_apply_without_decorator_syntax():
    def report(self):
        pass

    assert Liteworks().task(report, time_limit=5).options.time_limit == 5


def test_worker_class_points_to_the_method():
    with pytest.raises(TypeError, match=r"call its worker\(\)"):
        Worker(Liteworks())


def test_default_is_the_server_on_localhost():
    assert "'default' at http://localhost:8000" in repr(Liteworks())


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda path: Liteworks(path, "../escape"), "queue: Must be"),
        (lambda path: Liteworks(path, visibility_timeout=0), "visibility_timeout: Must be"),
        (lambda path: Liteworks(path, completed_retention=-1), "completed_retention: Must be"),
        (lambda path: Liteworks("http://localhost:8000"), "Pass a URL as base_url"),
        (lambda path: Liteworks(""), "data_dir: Must be"),
        (lambda path: Liteworks(__file__), "is a file"),
        (lambda path: Liteworks().serve(), "Pass data_dir"),
        (lambda path: serve(path, port=70000), "port: Must be"),
        (lambda path: serve(path, 8000), "host: Must be"),
    ],
)
def test_invalid_arguments(tmp_path, call, message):
    with pytest.raises(VTRRError, match=message):
        call(tmp_path / "data")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("name", "message"),
    [("emails", "vtrr import"), ("shop", "not a queue file"), ("notes", "not a database")],
)
def test_other_programs_files_are_not_changed(tmp_path, name, message):
    File(tmp_path)
    (tmp_path / "notes.db").write_text("This is a text file.")
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
        connection.execute("CREATE TABLE orders (id)")
    before = {path: path.read_bytes() for path in tmp_path.iterdir()}

    with pytest.raises(VTRRError, match=message):
        Liteworks(tmp_path, name)

    assert {path: path.read_bytes() for path in tmp_path.iterdir()} == before


@pytest.mark.extended
def test_resumable_jobs_work_in_a_local_file(programs):
    code = """
        queue = Liteworks("data")

        @queue.task
        def resumable(self):
            self.step("first", print, "step")
            for number in self.iterate("numbers", range(2)):
                print(number)
                queue.queue.pause("a")
                worker.stop()

        @queue.task
        async def asynchronous(self):
            await self.astep("first", print, "async")

        ids = [task.enqueue(partition_key="a") for task in (resumable, asynchronous)]
        for _ in range(3):
            queue.queue.resume("a")
            worker = queue.worker(burst=True)
            worker.run()
        print(*(queue.queue.find(job_id).status for job_id in ids))
    """
    assert programs.output(code) == ["step", "0", "1", "async", "completed completed"]


@pytest.mark.extended
def test_any_call_can_be_a_threads_first_use_of_a_local_file(programs):
    code = """
        from concurrent.futures import ThreadPoolExecutor
        queue = Liteworks("data").queue
        with queue.batch(partition_key="a") as batch:
            job_id = queue.publish(SendEmail("ann"))
        job = queue.find(job_id)
        for call in (
            lambda: job.progress,
            lambda: queue.find_batch(batch.id),
            queue.batches,
            lambda: queue.batch_failures(batch.id),
            lambda: queue.cancel_batch(batch.id),
            queue.finish_batches,
            queue.prune,
        ):
            with ThreadPoolExecutor() as thread:
                print(thread.submit(call).exception())
    """
    assert programs.output(code) == ["None"] * 7
