"""What the HTTP API and its client share."""
