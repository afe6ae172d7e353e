"""Tasks for the tests that start real workers."""
