"""What a task can be called with: arguments, messages and job options."""
