"""Internal helpers for key files, event loops, validation and logging. Nothing here is public API."""
