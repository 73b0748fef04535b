"""How long replays, large batches and slow disks stall a member's event loop."""
