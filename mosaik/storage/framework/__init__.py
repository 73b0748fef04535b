"""The storage framework: it opens a store, commits its batches and recovers it, on any `Engine`.

- Opening: `open` takes the lock and opens the engine, `ownership` and `rollback` check the store, and
  `pool` shares it within the process.
- The open store: `store` is a front for `access`, which runs the engine's transactions, for `marks`, which
  keeps the watermark, and for `open_logs`. `state` is what it keeps in memory for a log.
- Writing: `commit` commits the batches that `batch` has validated. `rebind` moves a log to another identity.
- Reading: `log` reads entries, and `catalog` reads the metadata of the logs.
- Corruption: `crash_recovery` checks the end of a log when it is opened, `verify` checks all of it, and
  `log_repair` replaces corrupt entries, as `repair` plans it.
- `maintenance` has the operations of offline tools, `fork_safety` protects engines from forked children,
  and `format` defines the stored bytes.
"""
