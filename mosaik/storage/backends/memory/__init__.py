"""The in-memory backend: an engine that keeps nothing when the process ends."""
