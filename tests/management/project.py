"""Apps and jobs for the workers that these tests start."""

import textwrap

from tests.app import tasks
from vtrr_django import get_queue


def install(folder, **modules):
    """Write an app, and return the environment that installs it."""
    app = folder / "own_app"
    app.mkdir()
    for name, source in {"__init__": "", **modules}.items():
        head = "from vtrr_django import get_queue\n" if name == "tasks" else ""
        (app / name).parent.mkdir(parents=True, exist_ok=True)
        (app / f"{name}.py").write_text(head + textwrap.dedent(source))
    return {"VTRR_TEST_EXTRA_APP": app.name, "PYTHONPATH": str(folder), "FOLDER": str(folder)}


def enqueue(task, count=1):
    get_queue().put_all([{"task": f"own_app.tasks.{task}"}] * count)


def occupy(worker, folder, *names):
    """Run a job for each name until ``folder / "go"`` exists. Return their process ids."""
    for name in names:
        tasks.wait.enqueue(str(folder / name), str(folder / "go"), partition_key="acme")
    return [int(worker.wait_for_file(folder / name)) for name in names]


def counts(*names):
    stats = get_queue().stats()
    return [stats[name] for name in names]
