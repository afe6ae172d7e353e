"""The admin and its dashboard in a real Chromium."""
