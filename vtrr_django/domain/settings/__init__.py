"""The values of a queue's settings."""
