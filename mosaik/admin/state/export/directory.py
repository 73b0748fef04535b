"""Export a machine's state to a directory, with one file for each attribute.

The files are written under temporary names, and get their final names when all are complete.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import chain, takewhile
from pathlib import Path
from typing import Any, BinaryIO

from mosaik._system.drafts import draft_of, target_of
from mosaik._system.files import open_movable
from mosaik._system.fs import exists, is_dir, make_directory
from mosaik._system.syncs import sync_file, sync_output_directory
from mosaik._util.arrow import load_arrow
from mosaik._util.given_paths import check_path
from mosaik.admin.progress import ProgressCallback, ProgressTracker, warn
from mosaik.admin.state.export.columns import Kind
from mosaik.admin.state.export.formats import WRITERS, Writer, write_csv
from mosaik.admin.state.export.table import ExportTable
from mosaik.encoding.tabular import KEY_COLUMN, json_scalar
from mosaik.errors import CodecError, ConfigError, StorageUnavailable
from mosaik.machines.machine.inspection.attributes import Attributes, unknown_attribute
from mosaik.machines.machine.inspection.plain import Plain, json_text
from mosaik.machines.machine.inspection.values import NoValue
from mosaik.machines.machine.sweeps.store import SweepKind, find_sweep, own_key
from mosaik.machines.schema.model import Schema, tag_of


def check_target(directory: Path, format: str, *, raw: bool) -> None:
    """Raise `ConfigError` if no state could be exported to this directory in this format."""
    if format not in WRITERS:
        raise ConfigError(f"unknown format {format!r:.80}; use one of {', '.join(WRITERS)}")
    if raw and format != "csv":
        raise ConfigError(f"only a csv export has a raw form; {format} leaves all texts unchanged")
    if (suffix := directory.suffix[1:]) in WRITERS and suffix != format:
        raise ConfigError(
            f"{directory} would be a directory of {format} files, one for each attribute; leave out "
            f"its suffix, and choose the format {suffix} with --format"
        )
    if format == "parquet":
        load_arrow()
    if exists(directory) and (
        not is_dir(directory) or not all(map(target_of, directory.iterdir()))
    ):
        raise ConfigError(
            f"{directory} is not an empty directory; name a new one, so that all its files are of "
            "one log index"
        )


def write_directory(
    attributes: Attributes,
    directory: Path,
    wanted: Sequence[str],
    format: str,
    progress: ProgressTracker,
    *,
    raw: bool,
) -> dict[Path, int]:
    """Write each wanted attribute to a file in ``directory``. This implements `State.export`."""
    check_path(directory, "the export's directory")
    plain = Plain(attributes.classes.schema)
    names = _select(attributes, wanted)
    counts: dict[Path, int] = {}
    drafts: dict[Path, Path] = {}
    try:
        check_target(directory, format, raw=raw)
        write = partial(write_csv, raw=True) if raw else WRITERS[format]
        make_directory(directory, sync_output_directory)
        for abandoned in filter(target_of, list(directory.iterdir())):
            abandoned.unlink()
        with ExitStack() as cleanup:
            for label, name in names.items():
                path = directory / f"{label}.{format}"
                table = ExportTable(attributes, name, plain)
                drafts[path] = draft_of(path)
                with open(drafts[path], "xb", opener=open_movable) as file:
                    cleanup.callback(drafts[path].unlink, missing_ok=True)
                    _write_file(file, table, write, label, progress)
                counts[path] = table.count
            for path, draft in drafts.items():
                draft.rename(path)
                cleanup.callback(path.unlink, missing_ok=True)
            sync_output_directory(directory)
            cleanup.pop_all()
    except OSError as error:
        raise StorageUnavailable(f"{directory} cannot be written: {error}") from error
    for field in sorted(plain.lacking):
        warn(f"{field} is empty in some rows: they have its default, which only the code holds")
    for field in _excluded_within(plain.schema, names.values()):
        warn(f"{field} is left out: it has exclude=True")
    return counts


def _excluded_within(schema: Schema, names: Iterable[str]) -> list[str]:
    types = [schema.attributes[name].type for name in names if name in schema.attributes]
    tags = {*map(tag_of, schema.reachable(types))} & schema.classes.keys()
    fields = ((tag, *each) for tag in tags for each in schema.classes[tag].fields.items())
    return sorted(schema.label(tag, name) for tag, name, field in fields if field.is_excluded)


def _select(attributes: Attributes, wanted: Sequence[str]) -> dict[str, str]:
    """Return the stored name of each attribute to export, by its name in the code."""
    known = attributes.names()
    selected: dict[str, str] = {}
    for given in wanted or known:
        if (name := known.get(given, given)) not in known.values():
            raise unknown_attribute(given, known)
        label = attributes.label(name)
        if not label.isidentifier():  # It becomes the name of a file.
            raise CodecError(f"the recorded schema has the invalid attribute {label!r:.100}")
        if name not in attributes.rows.heads and attributes.whole(name) is NoValue.DEFAULT:
            warn(f"{label} is left out: it still has its default, which only the code holds")
        elif find_sweep(attributes.rows, own_key(SweepKind.INDEX, name)):
            warn(f"the index {label} is left out: it is still being built")
        else:
            selected[label] = name
    return selected


def _write_file(
    file: BinaryIO, table: ExportTable, write: Writer, label: str, progress: ProgressTracker
) -> None:
    """Write one attribute's table to a file, and sync the file."""
    is_complete = False
    while not is_complete:  # At most twice, because the first attempt sees all values.
        file.seek(0)
        file.truncate()
        with progress(f"writing {label}", table.count) as advance:
            try:
                is_complete = _attempt(file, table, write, advance)
            except UnicodeEncodeError:
                raise CodecError(
                    f"{label} cannot be exported in this format: {_find_surrogate(table)} has a lone "
                    "surrogate, such as half of an emoji, which UTF-8 cannot hold. Pass --format jsonl, "
                    "or correct the text with `mosaik state set`"
                ) from None
            except (RecursionError, ValueError) as error:
                is_deep = isinstance(error, RecursionError)
                reason = "a value contains itself or is nested too deeply" if is_deep else error
                raise CodecError(
                    f"{label} cannot be exported: {reason}. Name the other attributes, and read this "
                    f"one with `mosaik state show {label} --json`"
                ) from None
    file.flush()
    sync_file(file.fileno())


def _find_surrogate(table: ExportTable) -> str:
    """Describe the first cell of text that has no UTF-8 form."""
    for batch in table.batches():
        for row in zip(*batch, strict=True):
            for heading, cell in zip(table.headings, row, strict=True):
                if heading.kind is Kind.TEXT and cell and re.search(r"[\ud800-\udfff]", cell):
                    has_key = table.headings[0].name == KEY_COLUMN
                    where = f" of the row {json_text(json_scalar(row[0])):.200}" * has_key
                    return f"the column {heading.name!r}{where}"
    return "the name of a column"


def _attempt(file: BinaryIO, table: ExportTable, write: Writer, advance: ProgressCallback) -> bool:
    """Write a table with the column types that its first batch of rows needs.

    Returns False if a later batch needs wider types. The file must then be written again.
    """

    def read() -> Iterator[list[list[Any]]]:
        for batch in table.batches():
            yield batch
            advance(len(batch[0]))

    batches = read()
    first = next(batches)
    headings = table.headings
    write(file, headings, chain([first], takewhile(lambda _: table.headings == headings, batches)))
    for _ in batches:
        pass
    return table.headings == headings
