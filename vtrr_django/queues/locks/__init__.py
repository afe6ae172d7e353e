"""Locks, which let a tenant's jobs for one key run one at a time, or in order.

They are kept above the engines, so the fair order ignores them. A held job is an ordinary scheduled
job, and a row in the database decides whether it may start.
"""
