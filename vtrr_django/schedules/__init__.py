"""Jobs that workers enqueue periodically, above the engines."""
