"""The SQL engine, and the history tables and transaction helpers that both engines use."""
