"""Backups of a log: a backup file's format and writer, and the continuous backup in `bucket/`."""
