"""Freeze a worker process, as a job that is stuck in C code does."""

import ctypes
import math
import sys
import threading
import time


def hold_the_gil():
    """Never return. First let store calls end, because a frozen one could keep SQLite locked."""
    sleep = ctypes.PyDLL(None).sleep  # Unlike CDLL's functions, it keeps the GIL.
    sys.setswitchinterval(3600)  # No thread may run between the last check and the call.
    while any(getattr(one, "busy_since", math.inf) < math.inf for one in threading.enumerate()):
        time.sleep(0.01)
    while True:  # A signal interrupts it.
        sleep(3600)
