"""The data that the demo replicates: checksums of the standard library, or the lines of a text."""

from __future__ import annotations

import hashlib
import sysconfig
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from mosaik.errors import ConfigError

#: Maximum characters per input line, and maximum number of lines.
_MAX_LINE: Final = 1024 * 1024
_MAX_LINES: Final = 1_000_000


class DemoRecord(NamedTuple):
    """The data of one command. No two commands have the same key."""

    key: str
    value: str


def library_records() -> list[DemoRecord]:
    """Return the path, size and SHA-256 of every file in the standard library. Blocks."""
    root = Path(sysconfig.get_path("stdlib"))
    records: list[DemoRecord] = []
    for path in sorted(root.rglob("*")):
        parts = path.relative_to(root).parts
        # Skip installed packages, and caches, which can change while they are read.
        if "site-packages" in parts or "__pycache__" in parts or not path.is_file():
            continue
        content = path.read_bytes()
        digest = hashlib.sha256(content).hexdigest()
        records.append(DemoRecord("/".join(parts), f"{len(content)} {digest}"))
    return records


def line_records(lines: Iterable[str]) -> list[DemoRecord]:
    """Return one record per line, keyed by line number.

    Raises:
        ConfigError: There are no lines or too many, or a line is too long.
    """
    records: list[DemoRecord] = []
    for number, line in enumerate(lines, 1):
        if len(line) > _MAX_LINE or number > _MAX_LINES:
            raise ConfigError(
                f"the input is too large at line {number}: the limit is {_MAX_LINES} "
                f"lines of {_MAX_LINE} characters"
            )
        # Bytes that are not UTF-8 arrive as lone surrogates, which cannot be encoded. Escape them.
        text = line.rstrip("\n").encode("utf-8", "backslashreplace").decode("utf-8")
        records.append(DemoRecord(f"{number}", text))
    if not records:
        raise ConfigError("the input has no lines; there is nothing to replicate")
    return records


def generations(records: Sequence[DemoRecord]) -> Iterator[list[DemoRecord]]:
    """Yield the records endlessly, each time with new keys."""
    generation = 0
    while True:
        generation += 1
        yield [DemoRecord(f"{generation}/{record.key}", record.value) for record in records]
