"""Running jobs during shutdowns, crashes and outages, under each runner."""
