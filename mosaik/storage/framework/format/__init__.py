"""The stored formats: segments of entries, metadata, and the watermark file."""
