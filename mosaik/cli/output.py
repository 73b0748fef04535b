"""Tables for a terminal of 80 columns, and for whatever reads them through a pipe.

Shows a long run: a bar on a terminal, else a line now and then.

Shows how far a long piece of work is: a bar on a terminal, else a line now and then.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import contextmanager
from textwrap import wrap
from typing import TYPE_CHECKING, Final

from mosaik.demo.run import Progress

__all__ = ["Count", "counting", "field_lines", "open_progress", "printable", "table_lines"]


_WIDTH: Final = 80


def table_lines(rows: Iterable[Sequence[object]]) -> list[str]:
    """Lines with the cells of each row below those of the row before. The first row is the head."""
    texts = [[str(cell) for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(*texts, strict=True)]
    return [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in texts
    ]


def field_lines(fields: Iterable[tuple[str, object]], *, indent: int = 2) -> list[str]:
    """Lines with a name and a value each; a value that is too long for one goes on below itself."""
    shown = [(name, str(value)) for name, value in fields]
    width = max((len(name) for name, _ in shown), default=0)
    lines: list[str] = []
    for name, value in shown:
        parts = wrap(
            value, _WIDTH - indent - width - 2, break_long_words=False, break_on_hyphens=False
        )
        for number, part in enumerate(parts or [""]):
            lines.append(f"{'':{indent}}{'' if number else name:<{width}}  {part}".rstrip())
    return lines


def printable(text: str) -> str:
    """The text without anything that a terminal would obey: what a log holds, others have written."""
    if text.isprintable():
        return text
    return "".join(
        each if each.isprintable() else each.encode("unicode_escape").decode() for each in text
    )


if TYPE_CHECKING:
    from rich.progress import Progress as Bar
    from rich.progress import TaskID


@contextmanager
def open_progress(kills: int) -> Generator[Progress]:
    """A bar where standard error is a terminal and rich is installed, plain lines elsewhere."""
    try:
        from rich.console import Console
        from rich.progress import (
            BarColumn,
            MofNCompleteColumn,
            SpinnerColumn,
            TextColumn,
            TimeElapsedColumn,
        )
        from rich.progress import Progress as Bar
    except ImportError:
        yield _Lines()
        return
    console = Console(stderr=True)
    if not console.is_terminal:
        yield _Lines()
        return
    columns = (SpinnerColumn(), TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn())
    with Bar(
        *columns, TextColumn("kills"), TimeElapsedColumn(), console=console, transient=True
    ) as bar:
        yield _Bar(bar, bar.add_task("", total=kills))


class _Bar:
    def __init__(self, bar: Bar, task: TaskID) -> None:
        self._bar = bar
        self._task = task

    def say(self, text: str) -> None:
        self._bar.console.print(text, highlight=False)

    def show(self, *, acknowledged: int, leader: str, term: int, kills: int) -> None:
        text = f"acknowledged {acknowledged:>7}  leader {leader}  term {term}"
        self._bar.update(self._task, description=text, completed=kills)


class _Lines:
    def __init__(self) -> None:
        self._kills = -1

    def say(self, text: str) -> None:
        sys.stderr.write(text + "\n")

    def show(self, *, acknowledged: int, leader: str, term: int, kills: int) -> None:
        if kills == self._kills:
            return
        self._kills = kills
        self.say(f"kills {kills}  acknowledged {acknowledged}  leader {leader}  term {term}")


#: Called with how much was done since the last call.
Count = Callable[[int], None]
#: Seconds between two lines.
_PAUSE: Final = 5.0


@contextmanager
def counting(what: str, total: int | None, unit: str = "entries") -> Generator[Count]:
    """Shows progress on standard error while the block runs.

    Args:
        what: is done, as in ``verifying``.
        total: how much there is of it; None where that shows only at the end.
        unit: what is counted.
    """
    try:
        from rich.console import Console
        from rich.progress import (
            BarColumn,
            MofNCompleteColumn,
            Progress,
            TextColumn,
            TimeRemainingColumn,
        )
    except ImportError:
        yield _lines(what, total, unit)
        return
    console = Console(stderr=True)
    if not console.is_terminal:
        yield _lines(what, total, unit)
        return
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn())
    with Progress(
        *columns, TextColumn(unit), TimeRemainingColumn(), console=console, transient=True
    ) as bar:
        task = bar.add_task(what, total=total)
        yield lambda count: bar.advance(task, count)


def _lines(what: str, total: int | None, unit: str) -> Count:
    done, told = 0, time.monotonic()

    def report(count: int) -> None:
        nonlocal done, told
        done += count
        if (now := time.monotonic()) - told >= _PAUSE:
            told = now
            of = "" if total is None else f" of {total:,}"
            sys.stderr.write(f"{what}: {done:,}{of} {unit}\n")

    return report
