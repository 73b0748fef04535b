"""rocksdb."""

__all__: list[str] = []
