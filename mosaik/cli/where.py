"""The option ``--where`` of ``mosaik state``."""

from typing import Final

import click

from mosaik.cli.output import print_warning
from mosaik.errors import ConfigError
from mosaik.protocol.operators.row_messages import Condition, parse_condition


def _parse(_context: object, _option: object, texts: tuple[str, ...]) -> tuple[Condition, ...]:
    try:
        conditions = tuple(map(parse_condition, texts))
    except ConfigError as error:
        raise click.BadParameter(str(error)) from None
    if any(it.operator in ("=", "!=") and it.text.startswith("=") for it in conditions):
        print_warning("a second = is part of the VALUE; write FIELD=VALUE to compare without it")
    return conditions


where_option: Final = click.option(
    "--where",
    metavar="CONDITION",
    multiple=True,
    callback=_parse,
    help="Take only the rows that meet this, such as address.city=Oslo or 'attempt>3'; repeatable.",
)
