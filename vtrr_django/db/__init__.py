"""The database layer: statements, transactions and deadlines, on every supported database."""
