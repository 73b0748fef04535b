"""Offline tools for the store of a stopped node: inspect, verify, copy, back up, restore, repair, recover.

The ``mosaik log`` and ``mosaik recover`` commands are built on these functions. Their common arguments:

- ``url`` is a storage URL, or a bare backend name together with the node's ``data_dir``.
- ``snapshots`` is the URL of the node's snapshot store, if that is not in the data directory.
- ``progress`` and ``report`` are described in `mosaik.admin.progress`.

URLs in results have no password. Warnings go to the logger ``mosaik.admin``.

`mosaik.admin.state` reads the state of a `Machine` from a backup, for the ``mosaik state`` commands.
"""
