"""The behavior that every engine must have, on each store."""
