"""The replicated state that mosaik keeps beside the application's, to apply each command once.

`session_table` decides which commands count. `idempotency` and `keys/` are its idempotency keys, and
`purge_state` is the progress of purges, which is saved with it.
"""
