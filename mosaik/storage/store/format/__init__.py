"""format."""

__all__: list[str] = []
