"""A project that carries context. Its logs and spans are JSON lines in ``VTRR_TEST_FOLDER``."""
