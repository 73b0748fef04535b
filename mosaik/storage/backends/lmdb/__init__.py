"""lmdb."""

__all__: list[str] = []
