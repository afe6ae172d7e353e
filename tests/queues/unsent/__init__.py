"""``RELIABLE_ENQUEUE``. Set ``VTRR_TEST_RELIABLE_ENQUEUE`` to use another database than SQLite."""
