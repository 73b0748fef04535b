"""Output shared by the commands: tables, JSON, confirmation prompts and the progress bar.

Results go to standard output and fit 80 columns. Prompts and progress go to standard error.
"""

import json
import logging
import os
import re
import sys
import time
from collections.abc import Generator, Iterable, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from textwrap import wrap
from typing import TYPE_CHECKING, Final

import click
import msgspec

from mosaik._system.service_manager import for_stderr
from mosaik._util.logging import get_logger, printable
from mosaik._util.urls import MASK, mask_urls_in
from mosaik.cli.echo import echo, escape_controls
from mosaik.errors import ConfigError, RemoteTraceback

if TYPE_CHECKING:
    from rich.progress import Progress

    from mosaik.protocol.reports.group import GroupReport


#: The value of a quarantined replica's ``quarantined`` field in a report.
QUARANTINED: Final = "yes (this replica does not vote or replicate)"

_WIDTH: Final = 80
_SIZE_UNITS: Final = ("B", "KiB", "MiB", "GiB", "TiB")
#: Seconds between two progress lines when there is no terminal.
_LINE_INTERVAL: Final = 5.0


def print_json(value: object) -> None:
    """Print a value as indented JSON. It may contain structs."""
    echo(json.dumps(msgspec.to_builtins(value), indent=2))


def print_lines(lines: Iterable[str]) -> None:
    """Print lines to standard output."""
    echo("\n".join(lines))


def print_result(value: object, text: str | Iterable[str], *, as_json: bool) -> None:
    """Print a command's result as JSON, or as a text or its lines."""
    if as_json:
        print_json(value)
    else:
        print_lines([text] if isinstance(text, str) else text)


def print_warning(message: str, level: int = logging.WARNING) -> None:
    """Print a message to standard error, with the same prefix as an error."""
    echo(for_stderr(f"mosaik: {message}", level), err=True)


def print_paragraphs(message: str) -> None:
    """Print an error of several lines to standard error, with an empty line between them."""
    print_warning("\n\n".join(map(printable, message.splitlines())), logging.ERROR)


class _WarningPrinter(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.printed: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.printed.append(record.getMessage())
        print_warning(record.getMessage())


def print_admin_warnings() -> list[str]:
    """Print the warnings that `mosaik.admin` logs until the current command ends.

    Return a list, to which each of these warnings is appended.
    """
    logger, handler = get_logger("mosaik.admin"), _WarningPrinter()
    logger.addHandler(handler)
    click.get_current_context().call_on_close(lambda: logger.removeHandler(handler))
    return handler.printed


@contextmanager
def hide_log(name: str) -> Generator[None]:
    """Hide the warnings and errors of a logger while the block runs."""
    logger = logging.getLogger(name)
    level = logger.level
    logger.setLevel(logging.CRITICAL)
    try:
        yield
    finally:
        logger.setLevel(level)


def confirm(consequences: Iterable[str], word: str) -> None:
    """Print the consequences of a destructive operation, and require the user to type a word."""
    for line in consequences:
        echo(line, err=True)
    echo(f"Type '{word}' to continue: ", nl=False, err=True)
    reply = sys.stdin.readline()
    if not reply:
        echo(err=True)
        raise ConfigError(
            "aborted: no confirmation on standard input; pass --yes to skip the prompt"
        )
    if reply.strip() != word:
        raise ConfigError("aborted: nothing was changed")


def format_table(rows: Iterable[Sequence[object]]) -> list[str]:
    """Format rows as lines with aligned columns."""
    texts = [[str(cell) for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(*texts, strict=True)]
    return [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in texts
    ]


def format_fields(fields: Iterable[tuple[str, object]], *, indent: int = 2) -> list[str]:
    """Format names and values as two columns, wrapping long values."""
    texts = [(name, str(value)) for name, value in fields]
    width = max((len(name) for name, _ in texts), default=0)
    lines: list[str] = []
    for name, value in texts:
        parts = wrap(
            value, _WIDTH - indent - width - 2, break_long_words=False, break_on_hyphens=False
        )
        for number, part in enumerate(parts or [""]):
            lines.append(f"{'':{indent}}{'' if number else name:<{width}}  {part}".rstrip())
    return lines


def format_error(error: BaseException) -> str:
    """Format an error on one line, followed by the causes that its message does not include.

    A `RemoteTraceback` follows on its own lines.
    """
    text = str(error) or type(error).__name__
    cause = error.__cause__
    while cause is not None and not isinstance(cause, RemoteTraceback):
        if not _is_described(cause, text):
            text += f" ({mask_urls_in(str(cause))})"
        cause = cause.__cause__
    # Spaces within a line stay, because they may be part of a path in a suggested command.
    line = " ".join(filter(None, map(str.strip, text.splitlines())))
    return "\n".join([line, *(format_remote(cause) if cause else ())])


def format_remote(traceback: RemoteTraceback) -> list[str]:
    """Return the indented lines of a traceback, which are safe for a terminal."""
    return [f"    {printable(line)}".rstrip() for line in str(traceback).split("\n")]


def _is_described(cause: BaseException, text: str) -> bool:
    if MASK in text and type(cause).__name__ in text:
        return True  # It is quoted without its secrets.
    if isinstance(cause, OSError) and cause.strerror:
        # The error number alone is not worth a repetition.
        parts = (cause.strerror, cause.filename, cause.filename2)
        return all(str(part) in text for part in parts if part is not None)
    return str(cause) in text


def format_members(report: GroupReport) -> list[str]:
    """Format the members of a group as a table. A dash stands for an unknown value."""
    if not report.members:
        return ["no members are known yet"]
    rows = [
        (
            member.peer[:10],
            "leader" if member.is_leader else member.role,
            ("other cluster" if member.is_foreign else "up" if member.bonded else "unreachable")
            + (", volatile" if member.volatile else ""),
            printable(member.addresses[0]) if member.addresses else "-",
            printable(member.version or "-"),
            member.machine_version or "-",
            "-" if member.lag is None else f"{member.lag:,}",
            printable(member.backend or "-"),
            "-" if member.log_bytes is None else format_size(member.log_bytes),
            printable(member.name or "-"),
            printable(member.zone or "-"),
        )
        for member in report.members
    ]
    header = (
        "MEMBER",
        "ROLE",
        "STATE",
        "ADDRESS",
        "VERSION",
        "CODE",
        "LAG",
        "BACKEND",
        "LOG",
        "NAME",
        "ZONE",
    )
    has_zones = any(member.zone for member in report.members)
    return format_table([row if has_zones else row[:-1] for row in (header, *rows)])


def format_pending(report: GroupReport) -> list[str]:
    """Return the lines that list the machine's schema changes which are not active yet, and the reason.

    The first line is empty. If there is nothing to report, the list is empty.
    """
    if not report.pending_changes and not report.pending_reason:
        return []
    reason = f": {report.pending_reason}" if report.pending_reason else ""
    title = printable(f"changes of the machine are not in force yet{reason}")
    lines = wrap(title, _WIDTH, subsequent_indent="    ", break_on_hyphens=False)
    return ["", *lines, *(f"  {printable(each)}" for each in report.pending_changes)]


def format_problems(report: GroupReport) -> list[str]:
    """Return the lines that describe the group's problems with their remedies, and any notes on its store.

    Each paragraph begins with an empty line.
    """
    lines: list[str] = []
    if report.log is not None and report.log.unserved:
        groups = ", ".join(group[:10] for group in report.log.unserved)
        lines += ["", *wrap(printable(f"unserved logs: {groups}"), _WIDTH, subsequent_indent="  ")]
    if report.log is not None and report.log.shared_with:
        peers = ", ".join(peer[:10] for peer in (report.peer, *report.log.shared_with))
        text = printable(f"These members share one database server, and fail together: {peers}")
        lines += ["", *wrap(text, _WIDTH, subsequent_indent="  ")]
    for problem in report.problems:
        text = printable(f"{problem.severity}: {problem.message} {problem.remedy}")
        lines += ["", *wrap_advice(text)]
    return lines


def wrap_advice(text: str) -> list[str]:
    """Wrap a printable text, but keep each command on one line, because half of it may do something else."""
    joined = re.sub(r"`mosaik [^`]+`", lambda command: command[0].replace(" ", "\0"), text)
    lines = wrap(
        joined, _WIDTH, subsequent_indent="  ", break_on_hyphens=False, break_long_words=False
    )
    return [line.replace("\0", " ") for line in lines]


def format_count(count: int, noun: str) -> str:
    """Format a count with a regular noun: ``1 log``, ``2 logs``."""
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"


def format_size(size: float) -> str:
    """Format a number of bytes in binary units: ``1.5 MiB``."""
    unit = 0
    while size >= 1024 and unit < len(_SIZE_UNITS) - 1:
        size, unit = size / 1024, unit + 1
    return f"{size:.{1 if unit else 0}f} {_SIZE_UNITS[unit]}"


def format_components(components: Mapping[str, str]) -> str:
    """Format the parameters from which a group id is computed as ``name=value`` pairs."""
    return ", ".join(f"{name}={printable(value)}" for name, value in components.items())


def format_suspect(first: int, last: int) -> str:
    """Describe a range of corrupt entries at the end of a log, which may have been acknowledged."""
    return f"{first} to {last} (corrupt; may have been acknowledged)"


class ProgressBar:
    """A bar on a terminal, or a line every few seconds elsewhere. Its ``label`` may be changed."""

    def __init__(self, label: str, total: int | None, unit: str, bar: Progress | None) -> None:
        self.label = label
        self._total = total
        self._unit = unit
        self._bar = bar
        self._task = bar.add_task(printable(label), total=total) if bar is not None else None
        self._completed = 0
        self._started_at = self._printed_at = time.monotonic()

    def __call__(self, count: int) -> None:
        """Advance by the number of units completed since the previous call."""
        self._completed += count
        if self._bar is not None and self._task is not None:
            self._bar.update(
                self._task, description=printable(self.label), completed=self._completed
            )
        elif (now := time.monotonic()) - self._printed_at >= _LINE_INTERVAL:
            self._printed_at = now
            of_total = "" if self._total is None else f" of {self._total:,}"
            self.print(
                f"{self.label}: {self._completed:,}{of_total} {self._unit}{self._time_left(now)}"
            )

    def _time_left(self, now: float) -> str:
        if self._total is None or not 0 < self._completed < self._total:
            return ""
        seconds = (now - self._started_at) * (self._total / self._completed - 1)
        return f", about {timedelta(seconds=round(seconds))} left"

    def print(self, line: str) -> None:
        """Print a line to standard error without garbling the bar."""
        if self._bar is not None:
            self._bar.console.print(escape_controls(line), highlight=False, markup=False)
        else:
            echo(line, err=True)


@contextmanager
def progress_bar(label: str, total: int | None, unit: str = "entries") -> Generator[ProgressBar]:
    """Show progress on standard error while the block runs. Call the yielded bar to advance it.

    This function can be passed wherever a `ProgressTracker` is expected.
    """
    bar = _rich_progress(unit)
    if bar is None:
        yield ProgressBar(label, total, unit, None)
        return
    with bar:
        yield ProgressBar(label, total, unit, bar)


def _rich_progress(unit: str) -> Progress | None:
    """Return an animated display if rich is installed and standard error is a terminal."""
    # Importing rich is slow. It takes a pipe for a terminal only if one of these variables says so.
    if not (sys.stderr.isatty() or "FORCE_COLOR" in os.environ or "TTY_COMPATIBLE" in os.environ):
        return None
    try:
        from rich import progress
        from rich.console import Console
    except ImportError:
        return None
    console = Console(stderr=True, soft_wrap=True)
    if not console.is_terminal:
        return None
    return progress.Progress(
        progress.TextColumn("{task.description}"),
        progress.BarColumn(),
        progress.MofNCompleteColumn(),
        progress.TextColumn(unit),
        progress.TimeRemainingColumn(),
        console=console,
        transient=True,
        redirect_stdout=sys.stdout.isatty(),  # Results for a pipe must not end up beside the bar.
    )
