"""The SQL engine, and both engines' history. docs/design/architecture.md defines its terms."""
