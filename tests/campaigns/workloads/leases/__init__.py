"""Members with read leases are killed, paused and cut off while each of them serves strong reads."""
