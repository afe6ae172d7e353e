"""The SQL engine, and the history that both engines write."""
