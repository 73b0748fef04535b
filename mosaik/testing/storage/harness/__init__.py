"""harness."""

__all__: list[str] = []
