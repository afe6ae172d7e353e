"""PostgreSQL procedures that do the frequent transactions in one round trip each.

They hold no lock while they wait for the network, because they commit before they reply. Each has
a portable equivalent in Python, which is used in the caller's transaction, on other databases, and
whenever a procedure cannot be.
"""
