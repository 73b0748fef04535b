"""Three real members take many idempotency keys through faults, while repeats are checked."""
