"""Three real members take many idempotency keys through faults, while repeats are checked.

The faults are kills, damaged page files, a snapshot transfer and a purge.
"""
