"""A machine with a marked value, and the search for that value in files."""

import asyncio
from compression import zstd
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from mosaik import Machine, Table, command, query
from tests.storage.snapshots.frames import ZSTD_MAGIC

MARK: Final = "erase.me@example.com"
BACKENDS: Final[tuple[str, ...]] = ("sqlite", "lmdb", "rocksdb")


class People(Machine, name="people"):
    notes: Table[str, str] = Table()
    count: int = 0

    @command
    def put(self, email: str) -> str:
        # So many that marked keys separate pages whose other rows stay.
        for number in range(300):
            self.notes[f"{number:03} {email}"] = email * 100
            self.notes[f"{number:03} stays"] = "kept"
        self.emit("people", email)
        return email

    @command
    def erase(self, email: str) -> None:
        for number in range(300):
            del self.notes[f"{number:03} {email}"]

    @command
    def add(self) -> int:
        self.count += 1
        self.emit("count", self.count)
        return self.count

    @query
    def totals(self) -> tuple[int, int]:
        return self.count, sum(note == "kept" for note in self.notes.values())


async def add_until(handle: Any, results: list[int], stop: list[object]) -> None:
    """Keep a group under load. Any error ends it."""
    while not stop:
        results.append((await handle.execute(People.add(), timeout=60)).result)
        await asyncio.sleep(0.02)  # Virtual time passes only while everything waits.


def holders(directory: Path) -> list[str]:
    """Return the files that hold the mark, as they are or in any compressed frame."""
    found: list[str] = []
    for path in sorted(directory.rglob("*")):
        with suppress(FileNotFoundError):
            if path.is_file() and "lock" not in path.name.lower() and _holds(path.read_bytes()):
                found.append(path.relative_to(directory).as_posix())
    return found


def _holds(data: bytes) -> bool:
    at = -1
    while (at := data.find(ZSTD_MAGIC, at + 1)) >= 0:
        with suppress(zstd.ZstdError):
            if MARK.encode() in zstd.ZstdDecompressor().decompress(data[at:]):
                return True
    return MARK.encode() in data
