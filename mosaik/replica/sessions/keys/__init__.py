"""The table of idempotency keys. Start with the theory of operation in `table`."""
