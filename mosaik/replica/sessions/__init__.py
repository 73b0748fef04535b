"""The replicated state that mosaik keeps beside the application's, to apply each command once.

`session_table` decides which commands run and which are duplicates. `idempotency` and `keys/` hold its
idempotency keys. `purge_state`, which is saved with the table, is the progress of erasing deleted data from
the members' files.
"""
