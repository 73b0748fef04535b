"""The first of an import's two passes over a file, which settles how each column is read."""

import asyncio
import time
from collections import defaultdict
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from io import BufferedIOBase, BufferedReader, FileIO
from pathlib import Path
from tempfile import TemporaryFile, gettempdir
from typing import Any, Final

from mosaik._util.threads import LastingExecutor
from mosaik.cli.cluster.importing.commands import ColumnError, CommandBuilder
from mosaik.cli.cluster.importing.files.base import RowFile, UnreadableFile
from mosaik.cli.output import progress_bar
from mosaik.errors import StorageUnavailable
from mosaik.protocol.calls.cells.notation import Place

#: The cells and the places of some rows, by the names of their columns.
type _Batch = dict[tuple[str, ...], tuple[list[Sequence[Any]], list[Place]]]

#: A batch has the rows that were read in this time, which also limits its memory.
_BATCH_SECONDS: Final = 0.002
_COPY_BYTES: Final = 1 << 20
_OPENER: Final = LastingExecutor(1, "mosaik-import", exit_wait=0)


@asynccontextmanager
async def open_seekable(path: Path) -> AsyncGenerator[BufferedIOBase]:
    """Open a file. For a pipe, give a copy in a temporary file that has no name and no other reader."""
    # A pipe can block for any time, and a signal must end the import meanwhile.
    in_thread = asyncio.get_running_loop().run_in_executor
    with await in_thread(_OPENER, FileIO, path) as file:
        if file.seekable():
            with BufferedReader(file) as buffered:
                yield buffered
            return
        with TemporaryFile() as copy:
            with progress_bar("copying", None, "bytes") as bar:
                while chunk := await in_thread(_OPENER, file.read, _COPY_BYTES):
                    try:
                        bar(copy.write(chunk))
                        copy.flush()
                    except OSError as error:
                        with suppress(OSError):  # Closing tries to write again.
                            copy.close()
                        raise StorageUnavailable(
                            f"the pipe {path} cannot be copied to {gettempdir()}: {error}; set TMPDIR "
                            "to a directory with enough room. No row was sent"
                        ) from error
            copy.seek(0)
            yield copy


async def survey(
    file: RowFile, builder: CommandBuilder, length: int
) -> list[tuple[Place, ValueError]]:
    """Let all rows vote on the notation of each column. Return an error for each that has no reading."""
    if not file.may_vote():
        return []
    with progress_bar("reading", length, f"{file.unit}s") as bar:
        passed = 1
        for batch in _batches(file):
            for columns, (rows, places) in batch.items():
                with suppress(ColumnError):  # These rows of JSON Lines are invalid.
                    builder.vote(columns, rows, places, has_commas=file.has_commas)
            bar(file.position - passed)
            passed = file.position
            await asyncio.sleep(0)
    return builder.settle(file.unit)


def _batches(file: RowFile) -> Iterator[_Batch]:
    batch: _Batch = defaultdict(lambda: ([], []))
    until = 0.0
    # The second pass reports these errors, and reads no further either.
    with suppress(ColumnError, UnreadableFile):
        for number, row in enumerate(file.rows(), 1):
            if not isinstance(row, ValueError):
                rows, places = batch[row[0]]
                rows.append(row[1])
                places.append((number, file.position))
            if time.perf_counter() >= until:
                yield batch
                batch.clear()
                until = time.perf_counter() + _BATCH_SECONDS
    yield batch
