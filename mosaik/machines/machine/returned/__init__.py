"""Encode and decode the results, events and rejections of a `Machine` across changes of its code.

Theory of operation
-------------------
These values outlive the code that wrote them. Clients and members with other code read them, the
session table caches results, and a watch replays events. They are encoded in the same way as state,
so each value names its class and its fields. Two rules keep an edit of the code from changing such
a value:

* A writer encodes only the classes that the schema lists for that use, such as events. So the comparison of
  schemas sees every edit of those classes.
* A reader fills a missing field only with the default that the log records for it. Any other gap is an error.

Members may have a new field before the spec in force has it. No default is recorded yet, and a rollout must
not stop the calls of new members. So the reader takes its own default, which is a constant. It is the one
that will be recorded, unless the release is corrected before that.

A field that is marked `Retired` is no longer written. Its header says so, and later the history does, so
older code never takes it for a field that the writer did not have yet. Until the retirement is in force, a
command waits if its result or one of its events would lack the field.

Each spec has its own `Returned`, which never changes.
"""
