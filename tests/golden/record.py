"""Record every golden file from the current code: ``make golden``.

The listings come out the same on each run. Stores, snapshots and backups contain random ids and salts.
"""

import asyncio
import logging
import os
import shutil
import tarfile
from collections.abc import Callable, Iterable, Mapping
from contextlib import chdir
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import time_machine

from mosaik.cli import main as mosaik
from tests.golden import IS_DEVELOPMENT, RECORDED, RELEASE
from tests.golden.background import record_background
from tests.golden.fields import list_fields
from tests.golden.frames import list_frames
from tests.golden.indexes import record_indexes
from tests.golden.interface import list_commands, list_names, list_settings
from tests.golden.large_tables import record_large_tables
from tests.golden.messages import list_samples
from tests.golden.nodes import VARIANTS, encryption_options, record_node, write_keys
from tests.storage.golden import make as stores

__all__ = ["LISTINGS", "RECORDED_AT"]

LISTINGS: Final[Mapping[str, Callable[[], Iterable[str]]]] = {
    "names.txt": list_names,
    "commands.txt": list_commands,
    "settings.txt": list_settings,
    "messages.txt": list_samples,
    "frames.txt": list_frames,
    "fields.txt": list_fields,
}
#: The nodes run in the past, so that no test depends on how recently they were recorded.
RECORDED_AT: Final = datetime(2025, 1, 1, tzinfo=UTC)


def _without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    return member


def _record_nodes(archive: Path) -> None:
    """Record them as an archive, which keeps the modes of the key files and is small."""
    with TemporaryDirectory() as directory, chdir(directory), time_machine.travel(RECORDED_AT):
        write_keys(Path("keys"))
        for variant in VARIANTS:
            groups = asyncio.run(record_node(Path("keys"), Path(variant), variant))
            Path("groups").write_text("\n".join(groups))
            command = ["log", "backup", "sqlite", f"{variant}.backup", "--data-dir", variant]
            assert mosaik([*command, *encryption_options(variant)]) == 0
        asyncio.run(record_background(Path("background")))
        asyncio.run(record_large_tables(Path("large-tables")))
        asyncio.run(record_indexes(Path("indexes")))
        with tarfile.open(archive, "w:xz") as file:
            for name in sorted(os.listdir()):
                file.add(name, filter=_without_owner)


def main() -> None:
    """Replace the golden files of the current release."""
    logging.disable()  # The nodes log their commands that fail on purpose.
    RECORDED.mkdir(exist_ok=True)
    for name, lines in LISTINGS.items():
        (RECORDED / name).write_text("".join(f"{line}\n" for line in lines()))
    if IS_DEVELOPMENT:
        return
    _record_nodes(RECORDED / f"{RELEASE}.tar.xz")
    # A store records its path, which must not be that of this clone.
    with TemporaryDirectory() as directory:
        stores.record(recorded := Path(directory, "stores"))
        shutil.rmtree(stores.CURRENT, ignore_errors=True)
        shutil.copytree(recorded, stores.CURRENT)


if __name__ == "__main__":
    main()
