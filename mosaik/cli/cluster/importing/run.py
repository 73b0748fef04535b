"""Applies a command for each row of a file, shows the progress, and reports failed rows by line number."""

import asyncio
import json
from collections.abc import Iterator
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

import click

from mosaik._util.logging import printable
from mosaik._util.read_ahead import read_ahead
from mosaik.cli.cluster.connection import Exit, status_of
from mosaik.cli.cluster.importing.commands import CommandBuilder
from mosaik.cli.cluster.importing.files import ColumnError, RowFile
from mosaik.cli.output import ProgressBar, format_count, print_warning, progress_bar
from mosaik.client import Client
from mosaik.errors import ERROR_RESULTS, ImportStopped, Rejected
from mosaik.protocol.calls.importing import describe_outcome


class FileImport:
    """The import of one file by ``mosaik execute --rows``."""

    def __init__(
        self, path: Path, file: RowFile, builder: CommandBuilder, skip: int, *, as_json: bool
    ) -> None:
        self._path = path
        self._file = file
        self._builder = builder
        self._skip = skip
        self._as_json = as_json
        #: The number of rows that are skipped or finished, and the position in the file of the last one.
        self._passed = self._passed_position = 0
        #: The position of each later row that has been read. A report can name only these.
        self._positions: list[int] = []
        self._rejected = 0

    async def run(self, client: Client[Any, Any, Any], timeout: float, *, keep_going: bool) -> int:
        """Apply the rows, print the outcome, and return the exit status."""

        def on_rejected(row: int, error: Rejected) -> None:
            self._rejected += 1
            bar.print(f"mosaik: {self._describe(row, error)}")

        try:
            with progress_bar("importing", self._file.length(), f"{self._file.unit}s") as bar:
                applied = await client.execute_each(
                    self._commands(bar),
                    skip=self._skip,
                    timeout=timeout,
                    on_progress=partial(self._pass, bar),
                    on_rejected=on_rejected if keep_going else None,
                )
        except ImportStopped as stop:
            self._print_stop(stop)
            return Exit.OUTCOME_UNKNOWN if stop.in_doubt else status_of(stop.__cause__)
        except (asyncio.CancelledError, KeyboardInterrupt) as interruption:
            if isinstance(interruption.__cause__, ImportStopped):
                self._print_stop(interruption.__cause__)
            raise
        if self._as_json:
            self._print_json(applied, self._skip + applied + self._rejected, {}, [])
        else:
            rejected = f", and {self._rejected:,} rejected" if self._rejected else ""
            click.echo(f"{format_count(applied, 'row')} applied{rejected}")
        return Exit.FAILED if self._rejected else Exit.OK

    def _commands(self, bar: ProgressBar) -> Iterator[Any]:
        rows = self._rows()
        for _ in islice(rows, self._skip):
            self._pass(bar, 1)
            yield None
        yield from read_ahead(self._builder.build(self._file.cells(row)) for row in rows)

    def _rows(self) -> Iterator[Any]:
        for row in self._file.rows():
            self._positions.append(self._file.position)
            yield row

    def _pass(self, bar: ProgressBar, count: int) -> None:
        """Advance the progress bar past the next ``count`` rows, which were skipped or are finished.

        Their line numbers are dropped, because no error message will name these rows any more.
        """
        position = self._positions[count - 1]
        bar(position - self._passed_position)
        self._passed_position = position
        self._passed += count
        del self._positions[:count]

    def _position(self, row: int) -> int:
        at = row - self._passed - 1
        was_read = at < len(self._positions)
        return self._positions[at] if was_read else self._file.position

    def _describe(self, row: int, error: BaseException) -> str:
        where = f"row {row}"
        if self._file.unit == "line":
            where = f"line {self._position(row)} ({where})"
        return printable(f"{self._path}, {where}: {_text_of(error)}")

    def _print_stop(self, stop: ImportStopped) -> None:
        cause = stop.__cause__
        if isinstance(cause, ColumnError) and self._file.has_header and stop.skip == self._skip:
            print_warning(printable(f"{self._path}, header: {cause}"))
            print_warning("No row was applied. Correct the header, and run the same command again")
        else:
            self._print_rows(stop)
        if self._as_json:
            left_out = sum(row < stop.skip for row in (*stop.failed, *stop.in_doubt))
            applied = stop.skip - self._skip - self._rejected - left_out
            self._print_json(applied, stop.skip, stop.failed, stop.in_doubt)

    def _print_rows(self, stop: ImportStopped) -> None:
        for row, error in stop.failed.items():
            print_warning(self._describe(row, error))
        cause = stop.__cause__
        if isinstance(cause, ValueError) and not stop.failed:  # among the skipped rows
            print_warning(self._describe(self._passed + 1, cause))
        elif cause not in stop.failed.values():
            print_warning(printable(str(cause or "interrupted")))
        if stop.in_doubt and self._file.unit == "line":
            first = self._position(stop.in_doubt[0])
            last = self._position(stop.in_doubt[-1])
            print_warning(f"the rows in doubt start on lines {first} to {last}")
        print_warning(describe_outcome(stop.skip, stop.failed, stop.in_doubt, "--skip "))

    def _print_json(
        self, applied: int, skip: int, failed: dict[int, Exception], in_doubt: list[int]
    ) -> None:
        def place(row: int) -> dict[str, Any]:
            return {"row": row, self._file.unit: self._position(row)}

        report = {
            "applied": applied,
            "rejected": self._rejected,
            "skip": skip,
            "failed": [place(row) | {"error": _text_of(error)} for row, error in failed.items()],
            "in_doubt": [*map(place, in_doubt)],
        }
        click.echo(json.dumps(report))


def _text_of(error: BaseException) -> str:
    is_own = isinstance(error, ValueError) and not isinstance(error, ERROR_RESULTS)
    return str(error) if is_own else f"{type(error).__name__}: {error}"
