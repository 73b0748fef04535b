"""Benchmarks of the storage backends against a bare file, and of mosaik against etcd and PySyncObj."""

from __future__ import annotations

__all__: list[str] = []
