"""Every runner and way to enqueue does what docs/reference/support.md says."""
