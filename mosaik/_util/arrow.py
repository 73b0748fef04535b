"""Loads pyarrow, which is optional and has no type annotations."""

from importlib import import_module
from typing import Any

from mosaik.errors import ConfigError


def load_arrow() -> Any:
    """Return the module `pyarrow` with its submodules `compute` and `parquet`, or raise `ConfigError`."""
    try:
        import_module("pyarrow.compute")
        import_module("pyarrow.parquet")
    except ImportError as error:
        raise ConfigError(
            "Parquet needs pyarrow; run `pip install 'mosaik-raft[arrow]'`, or use csv or jsonl"
        ) from error
    return import_module("pyarrow")
