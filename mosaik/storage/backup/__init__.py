"""Backups of a log: their format, and how a backup file is written."""
