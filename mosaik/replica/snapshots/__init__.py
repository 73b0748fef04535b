"""Snapshots of a running group (thesis §5.1): taking and restoring them, and pruning the log.

* `policy` holds the settings, and `store_choice` picks the snapshot store that suits the log.
* `manager` decides when to take or restore a snapshot, and runs one such job at a time.
* `inventory` tracks the files: which are valid, which may be deleted, and how far to prune.
* `contents` turns the session table and the state machine into chunks and back.
* `digests` aligns the members' snapshots, and compares their states there.
* `transfer` decides when to get a snapshot from a peer. `download` and `upload` move its bytes.
* `restore` finds a usable snapshot, and `resume` serves a machine that keeps its own durable state.
* `rescue` saves the applied state of a member whose log no longer holds it.
* `page_files` owns the file of rows and idempotency keys, and its checkpoints.
"""
