"""A project with automatic tracing. Its spans and events go to files in ``VTRR_TEST_FOLDER``."""
