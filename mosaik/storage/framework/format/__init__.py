"""The stored formats: blocks of entries, metadata, and the file that records what was acknowledged."""
