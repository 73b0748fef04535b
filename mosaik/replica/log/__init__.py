"""A group's access to its log.

* `storage_choice` holds what the application passed to ``with_log_storage``.
* `open` opens the log and recovers the state that the consensus core starts from.
* `io` performs the core's writes and reads, and handles a full or stalled disk. It also gives
  committed entries to the applier.
* `repair` restores a corrupt entry, which `repair_fetch` obtains from the other members.
* `earlier_cluster` searches for data that forbids a bootstrap, and `shared_server` for members whose logs
  are on this node's database server.
"""
