"""The SQL tables that every queue has, whichever engine stores its waiting jobs."""
