"""A rolling upgrade from the previous release, and its rollback."""
