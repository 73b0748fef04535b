"""The stored formats: segments of entries, metadata records, and the watermark file."""

__all__: list[str] = []
