"""Round trips to the database, and connections that hang or are lost."""
