"""A continuous backup as it is stored: immutable objects in a directory or a bucket.

Theory of operation
-------------------
Each object is a base or a run (see `BackupObject`), and belongs to one `Chain`.

There is no manifest, lock or conditional write, because some S3 servers ignore the conditions. Instead, an
object's name holds its chain, and the index, checksum and log time of both its ends. So:

* A listing alone says what can be restored (`coverage`), provided that it is complete (`end_marker`).
* Objects with the same name have the same entries, and either may replace the other. Members that cut
  the log differently write different names, so a late upload never shortens the backup.
* Objects may overlap. A reader skips the entries that it has. The checksum of the next entry covers
  all earlier ones, which shows that the overlap was equal.

Nothing is deleted until the object that replaces it has been read back. A run is replaced only
by a longer run or by a base, and a base only by one with a later snapshot, or with the same and more entries.
This order has no cycle, so two members that tidy up at once never delete each other's replacements. That is
why no run is ever shortened. The one exception is explained in `mosaik.services.backup.shipping.interim`.
"""
