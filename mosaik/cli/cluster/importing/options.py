"""The options of ``mosaik execute`` for importing a file."""

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from mosaik.cli.encoding_option import encoding_option


def _split_columns(
    _context: click.Context, _option: object, texts: tuple[str, ...]
) -> tuple[tuple[str, str], ...]:
    parts = [text.rpartition("=") for text in texts]
    if not all(sign and argument.strip() for _, sign, argument in parts):
        raise click.BadParameter("name the column and then its argument, as in 'Unit Price=price'")
    return tuple((column, argument.strip()) for column, _, argument in parts)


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
        help="What precedes a fraction, in all columns. The other mark separates thousands.",
    ),
    click.option(
        "--date-order",
        type=click.Choice(["dmy", "mdy"]),
        help="Whether 01/02/2026 has its day or its month first.",
    ),
    click.option(
        "--column",
        metavar="NAME=ARGUMENT",
        multiple=True,
        callback=_split_columns,
        help="Pass the column NAME as this argument or field; repeatable.",
    ),
    click.option(
        "--ignore-column", metavar="NAME", multiple=True, help="Leave out a column; repeatable."
    ),
    click.option(
        "--keep-asterisks", is_flag=True, help="Accept ten asterisks, which may be a masked secret."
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
