"""Freeze a worker process, as a job that is stuck in C code does."""

import math
import re
import sys
import threading
import time


def hold_the_gil():
    """Never return. First let store calls end, because a frozen one could keep SQLite locked."""
    sys.setswitchinterval(3600)  # No thread may run between the last check and the match.
    while any(getattr(one, "busy_since", math.inf) < math.inf for one in threading.enumerate()):
        time.sleep(0.01)
    re.match("(a+)+$", "a" * 100 + "b")
