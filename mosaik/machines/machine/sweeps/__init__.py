"""Visit all rows of an attribute in the background, in steps between commands.

Theory of operation
-------------------
A `Sweep` is a timer with a cursor. When the timer fires, the leader visits the rows after the cursor for a
few milliseconds. The effects of that `Slice` also move the cursor and set the timer again. They are one log
entry, so each row is visited once, whichever member leads. Only effects are logged, so a slice can be cut by
the clock.

A slice that raises has no effect, and is repeated with half as many rows. If a single row raises, the sweep
stays before it, and is retried as any failed timer is.

Commands keep running during a sweep, and each kind of sweep has a rule for them:

* An index has entries for exactly the rows up to the cursor. Commands maintain those entries; see
  `indexes.keeper`.
* A retired field reads as its default before it is deleted, and no command can store it.
* A backfill visits keys. The sort keys of a dict can change, so a backfill over a dict iterates over a copy
  of the keys. Over a table, it goes from the start of its range to the last key that the range had when the
  backfill was started.

`store` has the rows of the sweeps, and `slices` runs them. `planning` says which sweeps a new spec starts,
and for which it waits. The check of the rows that precedes a spec writes nothing, so it is no sweep; see
`evaluation.row_check`. `trimming` drops the keys of deleted rows for a purge.
"""
