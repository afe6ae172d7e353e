from pathlib import Path

from tests.execution.overrunning import overrun
from vtrr_django import get_queue


@get_queue("default").task(soft_time_limit=0.1)
def run(self, how, path):
    Path(path).write_text(overrun(how))
