"""Indexes: tables that the leader derives from the fields of another attribute's records.

Theory of operation
-------------------
An index is an ordinary `Table`, whose rows are in the effects of the command that changed its source. So
followers, snapshots and offline tools need to know nothing of indexes.

An index equals a scan of its source as long as every leader maintains the index in the same way.
Three rules ensure that:

* It cannot be read before it is complete. Before the first spec with the index comes into force, the
  migration builds the index if it is small, or else starts a sweep; see `keeper`.
* That spec holds the index's definition, which every leader follows, even if its own code lacks or
  redefines the index; see `recorded`.
* Nothing else can write to it; see `view`.

`declaration` checks an `IndexOf`, and `fields` each field or path that it names. `keeper` decides which
indexes a transaction updates, and when. `tracker` finds the records that have changed, and `entries` says
what an index holds for a record.
"""
