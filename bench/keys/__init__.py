"""What idempotency keys cost a member: memory, pauses, restarts and CPU time."""
