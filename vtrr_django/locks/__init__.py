"""Locks, which let a tenant's jobs for one key run one at a time, or in order."""
