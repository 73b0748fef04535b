"""Imports a file with a progress bar, and reports the rows by their lines."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click

from mosaik.cli.cluster.connection import Exit, status_of
from mosaik.cli.cluster.importing.commands import CommandBuilder
from mosaik.cli.cluster.importing.files import RowFile
from mosaik.cli.output import ProgressBar, format_count, print_warning, printable, progress_bar
from mosaik.client import Client
from mosaik.errors import ERROR_RESULTS, ImportStopped, Rejected
from mosaik.groups.importing import MAX_ROUND_ROWS, describe_outcome


class FileImport:
    """One run of ``mosaik execute --rows``."""

    def __init__(
        self, path: Path, file: RowFile, builder: CommandBuilder, skip: int, *, as_json: bool
    ) -> None:
        self._path = path
        self._file = file
        self._builder = builder
        self._skip = skip
        self._as_json = as_json
        #: The position in the file of each row that a report can still name.
        self._positions: dict[int, int] = {}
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
        file = self._file
        for number, row in enumerate(file.rows(), 1):
            bar(file.position - self._positions.get(number - 1, 0))
            self._positions[number] = file.position
            self._positions.pop(number - MAX_ROUND_ROWS - 1, None)
            yield None if number <= self._skip else self._builder.build(file.cells(row))

    def _position(self, row: int) -> int:
        return self._positions.get(row, self._file.position)  # The row could not be read.

    def _describe(self, row: int, error: BaseException) -> str:
        where = f"row {row}"
        if self._file.unit == "line":
            where = f"line {self._position(row)} ({where})"
        return printable(f"{self._path}, {where}: {_text_of(error)}")

    def _print_stop(self, stop: ImportStopped) -> None:
        for row, error in stop.failed.items():
            print_warning(self._describe(row, error))
        cause = stop.__cause__
        if isinstance(cause, ValueError) and not stop.failed:  # among the skipped rows
            print_warning(self._describe(max(self._positions, default=0) + 1, cause))
        elif cause not in stop.failed.values():
            print_warning(printable(str(cause or "interrupted")))
        if stop.in_doubt and self._file.unit == "line":
            first = self._position(stop.in_doubt[0])
            last = self._position(stop.in_doubt[-1])
            print_warning(f"the rows in doubt start on lines {first} to {last}")
        print_warning(describe_outcome(stop.skip, stop.failed, stop.in_doubt, "--skip "))
        if self._as_json:
            left_out = sum(row < stop.skip for row in (*stop.failed, *stop.in_doubt))
            applied = stop.skip - self._skip - self._rejected - left_out
            self._print_json(applied, stop.skip, stop.failed, stop.in_doubt)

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
