"""Benchmarks of the storage backends against a bare file, and of mosaik against its alternatives."""

from __future__ import annotations

__all__: list[str] = []
