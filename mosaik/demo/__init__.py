"""The demo behind ``mosaik demo``: replicate data, kill the leader repeatedly, check for data loss."""
