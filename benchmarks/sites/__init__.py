"""The code that runs in the measured processes.

``driver.py`` has the calls that are the same for every library. It needs ``send_no_op(tenant)``,
``send_timed(tenant, seconds)`` and ``work()`` from the library's module. ``work()`` runs the
library's worker until it is terminated.
"""
