"""Backups of a running group: one file on request, or a continuous upload of its log.

* `online` streams a backup file, in the format of `mosaik.storage.backup`.
* `shipping/` runs the continuous backup, in the format of `mosaik.storage.backup.bucket`. `service`
  attaches it.
* `header` describes the log for both.
* `problems` is the backup's part of the status.

A restore needs a stopped node, so it is in `mosaik.admin`.
"""
