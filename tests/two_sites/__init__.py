"""Sites with their own databases that use the same Redis."""
