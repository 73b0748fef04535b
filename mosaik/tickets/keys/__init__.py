"""Keys that sign and verify tickets. Import them from `mosaik.tickets`."""
