"""Applies a command for each row of a file, shows the progress, and reports failed rows by line number.

A row that is skipped or invalid gives no command. So the client, which numbers the commands, has other
numbers than the rows have in the file, and each number in its report is translated.
"""

import asyncio
import json
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from mosaik._util.logging import printable
from mosaik._util.read_ahead import read_ahead
from mosaik.cli.cluster.connection import Exit, status_of
from mosaik.cli.cluster.importing.commands import ColumnError, CommandBuilder
from mosaik.cli.cluster.importing.files import format_of
from mosaik.cli.cluster.importing.files.base import RowFile, UnreadableFile
from mosaik.cli.cluster.importing.survey import open_seekable, survey
from mosaik.cli.echo import echo
from mosaik.cli.output import ProgressBar, format_count, print_warning, progress_bar
from mosaik.client import Client
from mosaik.errors import ERROR_RESULTS, ConfigError, ImportStopped, Rejected
from mosaik.machines import StateMachine
from mosaik.protocol.calls.cells.dialect import Dialect
from mosaik.protocol.calls.cells.notation import Place
from mosaik.protocol.calls.command_codec import CommandCodec
from mosaik.protocol.calls.importing import describe_outcome

#: After this many rows that it does not send, the import lets the event loop run.
_ROWS_PER_TURN: Final = 256


class _Outcome(NamedTuple):
    """How far an import has come. ``skip`` is the number of rows to skip in order to continue."""

    applied: int
    skip: int
    failed: dict[Place, Exception]
    in_doubt: list[Place]


async def import_file(
    client: Client[Any, Any, Any],
    machine: StateMachine[Any, Any, Any],
    path: Path,
    name: str,
    call: Any,
    *,
    timeout: float,
    as_json: bool,
    skip: int,
    dry_run: bool,
    keep_going: bool,
    **options: Any,
) -> int:
    """Apply the command ``name`` of the class ``call`` for each row, and return the exit status."""
    reader, dialect = format_of(path), Dialect(**options)
    builder = CommandBuilder(name, call, dialect, is_text=reader.is_text)
    # The client would stop at a command that it cannot encode, such as one that is too large.
    check = CommandCodec(machine).encode_checked if dry_run or keep_going else None
    async with open_seekable(path) as file:
        rows = reader(file, builder, dialect)
        length = rows.length()
        doubts = await survey(reader(file, builder, dialect), builder, length)
        file.seek(0)
        importing = _FileImport(path, rows, length, builder, check, skip, as_json=as_json)
        if doubts:
            return importing.refuse(doubts)
        return await (importing.check() if dry_run else importing.run(client, timeout))


class _FileImport:
    """The import of one file. With ``check``, which raises for an invalid command, it passes bad rows."""

    def __init__(
        self,
        path: Path,
        file: RowFile,
        length: int,
        builder: CommandBuilder,
        check: Callable[[Any], object] | None,
        skip: int,
        *,
        as_json: bool,
    ) -> None:
        self._path = path
        self._file = file
        self._length = length
        self._builder = builder
        self._check = check
        self._skip = skip
        self._as_json = as_json
        #: The number of rows that were read, of those that were invalid, and of those that were rejected.
        self._read = self._invalid = self._rejected = 0
        #: The number of commands that are finished, and the place of the last one.
        self._passed = 0
        self._passed_place: Place = (skip, 0)
        #: The place of each later command that has been built. A report can name only these.
        self._places: list[Place] = []
        #: What a dry run has found, if its report is to list that.
        self._found: dict[Place, Exception] | None = None

    def refuse(self, doubts: list[tuple[Place, ValueError]]) -> int:
        """Print why some columns have no reading, and return the exit status."""
        failed: dict[Place, Exception] = {}
        for place, error in doubts:
            print_warning(self._describe(place, error))
            failed[place] = ValueError(f"{failed[place]}. {error}") if place in failed else error
        print_warning("No row was sent")
        if self._as_json:
            self._print_json(_Outcome(0, self._skip, failed, []))
        return Exit.FAILED

    async def run(self, client: Client[Any, Any, Any], timeout: float) -> int:
        """Apply the rows, print the outcome, and return the exit status."""

        def on_rejected(number: int, error: Rejected) -> None:
            self._rejected += 1
            bar.print(f"mosaik: {self._describe(self._place(number), error)}")

        try:
            with progress_bar("importing", self._length, f"{self._file.unit}s") as bar:
                async with aclosing(self._commands(bar)) as commands:
                    applied = await client.execute_each(
                        commands,
                        timeout=timeout,
                        on_progress=partial(self._pass, bar),
                        on_rejected=on_rejected if self._check else None,
                    )
        except ImportStopped as stop:
            self._print_stop(stop)
            return Exit.OUTCOME_UNKNOWN if stop.in_doubt else status_of(stop.__cause__)
        except (asyncio.CancelledError, KeyboardInterrupt) as interruption:
            if isinstance(interruption.__cause__, ImportStopped):
                self._print_stop(interruption.__cause__)
            raise
        return self._finish(
            f"{format_count(applied, 'row')} applied", _Outcome(applied, self._read, {}, [])
        )

    async def check(self) -> int:
        """Validate the rows, print the outcome, and return the exit status."""
        found: dict[Place, Exception] = {}
        self._found = found if self._as_json else None
        is_complete = True
        try:
            with progress_bar("checking", self._length, f"{self._file.unit}s") as bar:
                async for _ in self._commands(bar):
                    self._pass(bar, 1)
                    if self._passed % _ROWS_PER_TURN == 0:
                        await asyncio.sleep(0)
        except ValueError as error:
            is_complete = False
            found[place := self._place(self._passed + 1)] = error
            if self._is_about_header(error):
                print_warning(printable(f"{self._path}, header: {error}"))
            else:
                print_warning(self._describe(place, error))
            print_warning("The rest of the file was not checked")
        text = f"Nothing was sent. {format_count(self._passed, 'row')} valid"
        status = self._finish(text, _Outcome(0, self._skip, found, []), valid=self._passed)
        return status if is_complete else Exit.FAILED

    async def _commands(self, bar: ProgressBar) -> AsyncGenerator[Any]:
        unsent = 0
        for place, command in read_ahead(self._build()):
            if command is None:
                bar(place[1] - self._passed_place[1])
                self._passed_place = (self._skip, place[1])
            elif isinstance(command, Exception):
                self._invalid += 1
                bar.print(f"mosaik: {self._describe(place, command)}")
                if self._found is not None:
                    self._found[place] = ValueError(_text_of(command))  # without the row's frames
            else:
                self._places.append(place)
                yield command
                continue
            if (unsent := unsent + 1) % _ROWS_PER_TURN == 0:
                await asyncio.sleep(0)

    def _build(self) -> Iterator[tuple[Place, Any]]:
        """Yield the place of each row, with its command, its error if it may pass, or None if skipped."""
        file, build, check = self._file, self._builder.build, self._check
        for number, row in enumerate(file.rows(), 1):
            command: Any = None
            if number > self._skip:
                try:
                    if isinstance(row, ValueError):
                        raise row
                    command = build(*row)
                    if check is not None:
                        check(command)
                except Exception as error:  # A validator may raise anything.
                    if check is None or (isinstance(error, ColumnError) and file.has_header):
                        raise
                    command = error
            yield (number, file.position), command
            self._read = number

    def _is_about_header(self, error: BaseException | None) -> bool:
        is_first = not self._passed and not self._places
        return isinstance(error, ColumnError) and self._file.has_header and is_first

    def _pass(self, bar: ProgressBar, count: int) -> None:
        """Advance the progress bar past the next ``count`` commands, which are finished.

        Their places are dropped, because no error message will name these rows any more.
        """
        place = self._places[count - 1]
        bar(place[1] - self._passed_place[1])
        self._passed_place = place
        self._passed += count
        del self._places[:count]

    def _place(self, number: int) -> Place:
        """Return the place of the row that has given the command with this number, or has failed to."""
        at = number - self._passed - 1
        if at < 0:
            return self._passed_place
        return self._places[at] if at < len(self._places) else (self._read + 1, self._file.position)

    def _describe(self, place: Place, error: BaseException) -> str:
        row, position = place
        where = f"line {position} (row {row})" if self._file.unit == "line" else f"row {row}"
        return printable(f"{self._path}, {where}: {_text_of(error)}")

    def _finish(self, text: str, outcome: _Outcome, **more: int) -> int:
        if self._read < self._skip and not outcome.failed:
            raise ConfigError(
                f"cannot skip {self._skip} rows, because there are only {self._read}; pass the same "
                "file as before"
            )
        if self._as_json:
            self._print_json(outcome, **more)
        else:
            counts = {"invalid": self._invalid, "rejected": self._rejected}
            if left_out := [f"{count:,} {what}" for what, count in counts.items() if count]:
                text = ", ".join([text, *left_out[:-1], f"and {left_out[-1]}"])
            skipped = [format_count(count, what) for what, count in self._file.skipped.items()]
            if skipped:
                text += f"; skipped {', '.join(skipped)}"
            if cut := self._builder.cut_times:
                text += f"; cut {format_count(cut, 'timestamp')} to microseconds"
            echo(text)
        return Exit.FAILED if self._invalid or self._rejected else Exit.OK

    def _print_stop(self, stop: ImportStopped) -> None:
        left_out = sum(number < stop.skip for number in (*stop.failed, *stop.in_doubt))
        failed = {self._place(number): error for number, error in stop.failed.items()}
        in_doubt = [*map(self._place, stop.in_doubt)]
        skip = self._place(stop.skip)[0]
        if stop.skip + 1 in stop.failed:  # Any rows in between were invalid.
            skip = max(skip, self._place(stop.skip + 1)[0] - 1)
        outcome = _Outcome(stop.skip - self._rejected - left_out, skip, failed, in_doubt)
        if self._is_about_header(cause := stop.__cause__):
            print_warning(printable(f"{self._path}, header: {cause}"))
            print_warning("No row was applied. Correct the header, and run the same command again")
        else:
            self._print_rows(outcome, cause)
        if self._as_json:
            self._print_json(outcome)

    def _print_rows(self, outcome: _Outcome, cause: BaseException | None) -> None:
        _, skip, failed, in_doubt = outcome
        for place, error in failed.items():
            print_warning(self._describe(place, error))
        if cause not in failed.values():
            print_warning(printable(str(cause or "interrupted")))
        if in_doubt and self._file.unit == "line":
            print_warning(f"the rows in doubt start on lines {in_doubt[0][1]} to {in_doubt[-1][1]}")
        rows = [row for (row, _), error in failed.items() if not isinstance(error, UnreadableFile)]
        print_warning(describe_outcome(skip, rows, [row for row, _ in in_doubt], "--skip "))
        if self._invalid or self._rejected:
            print_warning("The invalid and rejected rows that are named above were left out")
        elif rows and isinstance(cause, ValueError):
            print_warning("--dry-run lists all invalid rows, and --keep-going leaves them out")
        if skip and self._builder.cut_times:
            print_warning("Timestamps were cut to microseconds")

    def _print_json(self, outcome: _Outcome, **more: int) -> None:
        def fields(place: Place) -> dict[str, Any]:
            return {"row": place[0], self._file.unit: place[1]}

        report = {
            "applied": outcome.applied,
            **more,
            "invalid": self._invalid,
            "rejected": self._rejected,
            "without_data": self._file.skipped.total(),
            "cut_times": self._builder.cut_times,
            "skip": outcome.skip,
            "failed": [fields(at) | {"error": _text_of(it)} for at, it in outcome.failed.items()],
            "in_doubt": [*map(fields, outcome.in_doubt)],
        }
        echo(json.dumps(report))


def _text_of(error: BaseException) -> str:
    is_own = isinstance(error, ValueError) and not isinstance(error, ERROR_RESULTS)
    return str(error) if is_own else f"{type(error).__name__}: {error}"
