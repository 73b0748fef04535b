"""Reads the rows of a CSV, JSON Lines or Parquet file, a few at a time and without interpreting a cell."""

from pathlib import Path
from typing import Final

from mosaik.cli.cluster.importing.files.base import RowFile
from mosaik.cli.cluster.importing.files.csv import CsvFile
from mosaik.cli.cluster.importing.files.json_lines import JsonLinesFile
from mosaik.cli.cluster.importing.files.parquet import ParquetFile
from mosaik.errors import ConfigError

_FORMATS: Final[dict[str, type[RowFile]]] = {
    ".csv": CsvFile,
    ".tsv": CsvFile,
    ".txt": CsvFile,
    ".jsonl": JsonLinesFile,
    ".ndjson": JsonLinesFile,
    ".parquet": ParquetFile,
}


def format_of(path: Path) -> type[RowFile]:
    """Return the reader that the suffix of a file names, or raise `ConfigError`."""
    if (found := _FORMATS.get(path.suffix.lower())) is None:
        raise ConfigError(
            f"the format of {path} is unknown; its name must end in one of {', '.join(_FORMATS)}"
        )
    return found
