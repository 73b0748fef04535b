"""The clients that send commands and queries to the simulated group."""

__all__: list[str] = []
