"""data_dir."""

__all__: list[str] = []
