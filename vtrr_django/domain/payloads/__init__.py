"""A job's arguments and result as JSON."""
