"""membership."""

__all__: list[str] = []
