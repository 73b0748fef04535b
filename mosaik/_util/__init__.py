"""Internal helpers for files, locks, validation and logging. Nothing here is public API."""
