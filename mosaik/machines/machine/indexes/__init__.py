"""Indexes: tables that the leader derives from the fields of another attribute's records.

Theory of operation
-------------------
An index is an ordinary `Table`, whose rows are in the effects of the command that changed its source. So
followers, snapshots and offline tools need to know nothing of indexes.

It equals a scan of its source as long as every leader maintains it in the same way. Three rules ensure that:

* It cannot be read before it is complete. Before the first spec with the index comes into force, the
  migration builds the index if it is small, or else starts a sweep; see `keeper`.
* That spec holds its definition, and code that lacks it or has another is refused; see `recorded`.
* Nothing else can write to it; see `view`.

`declaration` checks an `IndexOf`. `keeper` decides which indexes a transaction updates, and when. `tracker`
finds the records that have changed, and `entries` says what an index holds for a record.
"""
