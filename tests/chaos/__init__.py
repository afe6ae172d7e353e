"""No accepted job is lost when workers and stores are killed under load."""
