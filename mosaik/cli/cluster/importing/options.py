"""The options of ``mosaik execute`` for importing a file."""

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from mosaik.cli.encoding_option import encoding_option

_OPTIONS: Final = (
    click.option(
        "--rows",
        metavar="FILE",
        type=click.Path(exists=True, dir_okay=False, path_type=Path),
        help="Apply the command for each row of a .csv, .tsv, .txt, .jsonl or .parquet file.",
    ),
    click.option(
        "--skip", metavar="N", type=click.IntRange(0), default=0, help="Leave out the first N rows."
    ),
    click.option("--dry-run", is_flag=True, help="Only name each invalid row; send nothing."),
    click.option(
        "--keep-going", is_flag=True, help="Name each invalid or rejected row, and continue."
    ),
    encoding_option,
    click.option(
        "--decimal-mark",
        type=click.Choice(["point", "comma"]),
        help="What precedes a fraction. The other mark then separates thousands.",
    ),
    click.option(
        "--date-order",
        type=click.Choice(["dmy", "mdy"]),
        help="Whether 01/02/2026 has its day or its month first.",
    ),
    click.option(
        "--ignore-column", metavar="NAME", multiple=True, help="Leave out a column; repeatable."
    ),
    click.option("--raw", is_flag=True, help="Keep an apostrophe before a formula in a CSV file."),
)


def row_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Give a command ``--rows``, and the options that go with it."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def refuse_row_options(names: Iterable[str]) -> None:
    """Raise `click.UsageError` if one of these options was given, although ``--rows`` was not."""
    context = click.get_current_context()
    for name in names:
        if context.get_parameter_source(name) is not ParameterSource.DEFAULT:
            raise click.UsageError(f"--{name.replace('_', '-')} needs --rows")
