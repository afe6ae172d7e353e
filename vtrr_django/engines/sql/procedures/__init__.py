"""PostgreSQL procedures that do the frequent transactions in one round trip each.

They commit before they reply, so they hold no lock during network waits. Each has a Python
equivalent for the caller's transaction, other databases, and calls that a procedure declines.

Change both versions together. A procedure that raises ``Declined`` must have changed nothing, so it
must raise nothing after its commit. Functions would not do, because they cannot commit.
"""
