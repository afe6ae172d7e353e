"""PostgreSQL procedures that do the frequent transactions in one round trip each.

They commit before they reply, so they hold no lock during network waits. Each has a Python
equivalent for the caller's transaction, other databases, and calls that a procedure declines.
"""
