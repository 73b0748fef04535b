"""The storage framework: it opens a store, commits its batches and recovers it, on any `Engine`.

- Opening: `open` takes the lock and opens the engine, `ownership` and `rollback` check the store, and
  `pool` shares it within the process.
- Writing: `store` commits the batches that `batch` has validated. `state` is what it keeps in memory.
- Reading: `log` reads entries, and `catalog` reads the metadata of the logs.
- Corruption: `crash_recovery` checks the end of a log when it is opened, `verify` checks all of it, and
  `repair` replaces corrupt entries.
- `maintenance` has the operations of offline tools, `fork_safety` protects engines from forked children,
  and `format` defines the stored bytes.
"""
