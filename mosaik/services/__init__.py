"""The services around a running member: status, client connections, backups, erasing data and leadership.

Each entry imports only those below it, and `mosaik.replica` imports none.

* `server/` serves clients and operators.
* `leadership` moves the leader, and `key_rotation` retires an old group key.
* `status/` builds the reports, and diagnoses problems.
* `purge/` erases deleted data from the members.
* `backup/` writes a backup file, or ships the log continuously.
* `disk_room` keeps the log from taking the space of the next snapshots.
* `operations/` changes members, settings, tasks and timers.

Most of them only call a `RunningGroup`. The purger and the shipper must also know when its log opens and
closes, and `disk_room` when it takes a snapshot. So each is a `mosaik.replica.service.Service`, which
`mosaik.groups.manager` builds. The tools for a stopped node are in `mosaik.admin`.
"""
