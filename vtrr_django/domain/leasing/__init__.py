"""The rules that decide which job is leased, and when."""
