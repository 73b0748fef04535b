"""This working tree against an earlier commit: commands, snapshots and scans of a `Machine`."""
