"""Values and rules in pure Python, without Django or Redis."""
