"""force_new."""

__all__: list[str] = []
