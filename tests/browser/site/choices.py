"""Values that the site and the tests share."""

CHUNK = 4
"""The number of jobs that a bulk action processes per request."""
