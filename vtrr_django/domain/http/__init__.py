"""Code that the HTTP API and its client share."""
