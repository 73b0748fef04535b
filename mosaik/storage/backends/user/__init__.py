"""user."""

__all__: list[str] = []
