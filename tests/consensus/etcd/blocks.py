"""A parser for the data-driven test files of etcd's Raft library."""

import os
from pathlib import Path
from typing import Final, NamedTuple

import pytest

__all__ = ["Block", "blocks", "require_data"]

ROOT = Path(__file__).resolve().parent.parent.parent.parent
ETCD: Final = (
    Path(os.environ.get("MOSAIK_SHARED_DATA", ROOT.parent / "shared" / "data")) / "etcd-raft"
)


class Block(NamedTuple):
    """One command of a data-driven file, with its expected output.

    Attributes:
        file: The name of the file.
        line: The line number of the command, starting at 1.
        command: The first line of the command.
        arguments: Its remaining lines.
        expected: The lines below the dashes.
    """

    file: str
    line: int
    command: str
    arguments: tuple[str, ...]
    expected: tuple[str, ...]

    @property
    def where(self) -> str:
        return f"{self.file}:{self.line}"


def blocks(directory: str) -> list[Block]:
    """Return all blocks of all files in a directory. Return none if the data is not on this machine."""
    return [block for path in sorted((ETCD / directory).glob("*.txt")) for block in _read(path)]


def _read(path: Path) -> list[Block]:
    lines = path.read_text().splitlines()
    parsed: list[Block] = []
    for at in (number for number, line in enumerate(lines) if line == "----"):
        begin = at
        while begin and lines[begin - 1].strip() and not lines[begin - 1].startswith("#"):
            begin -= 1
        end = at + 1
        while end < len(lines) and lines[end].strip():
            end += 1
        # A missing command or output would mean that the file format has changed.
        assert begin < at < end - 1, f"{path.name}:{at + 1}"
        command, *arguments = lines[begin:at]
        parsed.append(
            Block(path.name, begin + 1, command, tuple(arguments), tuple(lines[at + 1 : end]))
        )
    return parsed


def require_data(directory: str) -> None:
    """Skip the test if the data is missing, or fail if `MOSAIK_REQUIRE` demands it."""
    if not (ETCD / directory).is_dir():
        assert "shared-data" not in os.environ.get("MOSAIK_REQUIRE", "").split(",")
        pytest.skip("etcd's test data is missing; set MOSAIK_SHARED_DATA to its location")
