"""The SQL engine. docs/design/architecture.md defines its terms."""
