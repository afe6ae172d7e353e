"""The same jobs on each compared library.

Every module has ``clear()``, ``send_no_op(tenant)``, ``send_timed(tenant, seconds)``,
``flood(n, seconds)`` and ``work()``, which runs the library's worker until it is terminated.
"""
