"""Reads a file as an import does, without a group."""

import asyncio
from dataclasses import dataclass, make_dataclass
from io import BytesIO
from pathlib import Path
from typing import NamedTuple

from mosaik.cli.cluster.importing.commands import CommandBuilder
from mosaik.cli.cluster.importing.files import format_of
from mosaik.cli.cluster.importing.survey import survey
from mosaik.protocol.calls.cells.dialect import Dialect


class Point(NamedTuple):
    y: int
    x: int


@dataclass
class Dog:
    name: str


def open_rows(content, *arguments, suffix="csv", **options):
    reader, dialect = format_of(Path(f"a.{suffix}")), Dialect(**options)
    call = make_dataclass("Call", arguments)
    builder = CommandBuilder("call", call, dialect, is_text=reader.is_text)
    for _, error in asyncio.run(survey(reader(BytesIO(content), builder, dialect), builder, 0)):
        raise error
    return reader(BytesIO(content), builder, dialect), builder


def read(content, *arguments, **options):
    """Return the arguments of each row's command, or raise the first error."""
    file, builder = open_rows(content, *arguments, **options)
    rows = []
    for row in file.rows():
        if isinstance(row, ValueError):
            raise row
        rows.append([*builder.build(*row).__dict__.values()])
    return rows
