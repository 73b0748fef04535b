"""Benchmarks of the storage backends against a bare file, and of mosaik against its alternatives."""

__all__: list[str] = []
