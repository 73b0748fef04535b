"""The stored formats: segments of entries, metadata records, and the watermark file."""
