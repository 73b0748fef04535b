"""`State`: the attributes of a `Machine` at one log index."""

import os
from collections.abc import Callable, Iterator
from datetime import datetime
from pathlib import Path
from typing import Any, Final, Literal

import msgspec

from mosaik.admin.progress import ProgressTracker, no_progress
from mosaik.admin.state.export.directory import write_directory
from mosaik.admin.state.found import FoundRows
from mosaik.errors import ConfigError
from mosaik.machines.machine.inspection.attributes import Attributes
from mosaik.machines.machine.inspection.text import key_matcher
from mosaik.machines.machine.inspection.values import NoValue
from mosaik.machines.schema.model import Field, FieldPath, Index, OrderedField, Schema, spell
from mosaik.machines.schema.renames import renamed_schema
from mosaik.protocol.operators.operations import FindRows
from mosaik.protocol.operators.row_messages import RowPage, parse_condition
from mosaik.storage.backup.point import Moment


class AttributeReport(msgspec.Struct, frozen=True):
    """The size of one attribute.

    Attributes:
        name: The attribute's name.
        type: The attribute's declared type, such as "dict[str, Order]". Empty if the log lacks it.
        rows: The number of rows that `State.rows` yields.
        size: The approximate bytes of its encoded keys and values. A default takes none.
    """

    name: str
    type: str
    rows: int
    size: int


class State:
    """The state of a `Machine` after one entry, from `StateReader.state` or `Operator.state`.

    It holds all rows in memory in their encoded form, as a member does, and never changes. Attributes,
    classes, fields and members have the names of the code that was in force at that entry.

    Attributes:
        index: The index of that entry.
        time: The log time of that entry.
        version: The machine version in force.
    """

    def __init__(self, attributes: Attributes, moment: Moment, version: int) -> None:
        self._attributes, self._moment = attributes, moment
        self.index: Final[int] = moment.index
        self.time: Final[datetime] = moment.time
        self.version: Final[int] = version

    def attributes(self) -> list[AttributeReport]:
        """Return the attributes with their sizes, sorted by name."""
        types = _describe_types(self._attributes.classes.schema)
        return [
            AttributeReport(label, types.get(name, ""), self.count(label), self._size(name))
            for label, name in self._attributes.names().items()
        ]

    def count(self, attribute: str) -> int:
        """Return the number of rows that `rows` yields for an attribute.

        Raises `ConfigError` if the machine has no such attribute.
        """
        name = self._attributes.stored_name(attribute)
        if (collection := self._attributes.rows_of(name).collections.get(name)) is not None:
            return collection.count
        return len([*self.rows(attribute)])

    def rows(self, attribute: str, key: Any = ...) -> Iterator[tuple[Any, Any]]:
        """Return the key and the value of each row, in the attribute's order, decoding them one by one.

        The keys of a deque are its positions, and the values of a set are None. An attribute that is
        one row has the key None. A `Record` or an `EnumMember` stands for a class of the application.
        Secrets are masked, and excluded fields and private attributes are left out.

        Args:
            attribute: The attribute's name, or its stored name.
            key: Search all rows for this key, which may also be the text that `mosaik state show` prints.

        Raises:
            ConfigError: The machine has no such attribute, or a key is given and the attribute is one row.
        """
        name = self._attributes.stored_name(attribute)
        if (value := self._attributes.whole(name)) is NoValue.ABSENT:
            return self._elements(name, key)
        if key is not ... and value is not NoValue.DEFAULT:
            raise ConfigError(
                f"{attribute} is stored as one row; leave out the key to see it whole"
            )
        return iter([(None, value)])

    def find_rows(
        self, attribute: str, *conditions: str, limit: int | None = None
    ) -> list[tuple[Any, Any]]:
        """Return those of an attribute's `rows` that meet all conditions.

        Args:
            attribute: The attribute's name, or its stored name.
            conditions: Texts such as "state=running" or "owner.age>=18", as `mosaik state show --where`
                takes them.
            limit: The most rows to return, which are the first in the attribute's order.

        Raises:
            ConfigError: The attribute or a field is unknown, a field is a secret, or a condition is
                malformed or has a value that does not fit its field.
        """
        request = FindRows(attribute, tuple(map(parse_condition, conditions)), limit)
        return [*search_state(self, request).rows()]

    def export(
        self,
        directory: str | os.PathLike[str],
        *attributes: str,
        format: Literal["parquet", "csv", "jsonl"] = "parquet",
        raw: bool = False,
        progress: ProgressTracker = no_progress,
    ) -> dict[Path, int]:
        """Write one file for each attribute, with a typed column for each field. It blocks.

        The values are masked as in `rows`. Only their owner can read the files, which appear when all are
        complete. The logger `mosaik.admin` warns of what is left out.

        Args:
            directory: A new or empty directory.
            attributes: The names of the attributes, by default all.
            format: The format and the suffix of the files. Parquet needs the extra `arrow`.
            raw: Write the texts of a CSV file unchanged. By default, a text that a spreadsheet would run
                as a formula gets a leading apostrophe, which an import removes.
            progress: As for `StateReader`, but it counts rows.

        Returns:
            The number of rows in each file, by its path.

        Raises:
            ConfigError: An attribute or the format is unknown, the directory is not empty, pyarrow is
                missing, or ``raw`` is set for another format than CSV.
            CodecError: A value cannot be written, for example because it contains itself.
            StorageUnavailable: A file cannot be written.
        """
        return write_directory(
            self._attributes, Path(directory), attributes, format, progress, raw=raw
        )

    def _elements(self, attribute: str, wanted: Any) -> Iterator[tuple[Any, Any]]:
        decode_key, decode_value = self._attributes.decoders(attribute)
        matches = key_matcher(wanted)
        for _, cell, value in self._attributes.elements(attribute):
            if matches(key := decode_key(cell)):
                yield key, decode_value(value)

    def _size(self, name: str) -> int:
        rows = self._attributes.rows
        return rows.size_of(name)[1] if name in rows.heads else 0


def indexed_row(state: State, index: str, key: Any) -> tuple[str, Any] | None:
    """Return the attribute and the value of the row at ``key`` to which an entry of ``index`` points.

    Return None if the attribute ``index`` is no index.
    """
    attributes = state._attributes  # pyright: ignore[reportPrivateUsage]
    declared = attributes.classes.schema.attributes.get(attributes.names().get(index, index))
    if declared is None or declared.index is None:
        return None
    source = attributes.label(declared.index.source)
    return next(((source, value) for it, value in state.rows(source, key) if it == key), None)


def search_state(
    state: State, request: FindRows, on_page: Callable[[RowPage], None] = lambda _: None
) -> FoundRows:
    """Search a state as a member does. ``on_page`` gets each part of the result."""
    # The planner takes long to import, and a tool that asks a member does not need it.
    from mosaik.machines.machine.inspection.search import search

    attributes, pages = state._attributes, list[RowPage]()  # pyright: ignore[reportPrivateUsage]
    for page in search(attributes, request):
        pages.append(page)
        on_page(page)
    return FoundRows(attributes, request.attribute, pages, state._moment, state.version)  # pyright: ignore[reportPrivateUsage]


def _describe_types(schema: Schema) -> dict[str, str]:
    """Return the type of each attribute by its stored name. Types are spelled as the code has them."""
    labels = {tag: cls.label for tag, cls in schema.classes.items() if cls.label}
    types: dict[str, str] = {}
    for name, attribute in renamed_schema(schema, labels).attributes.items():
        types[name] = spell(attribute.type)
        # The type of an attribute says "dict" for each kind of it.
        if attribute.options and types[name].startswith("dict["):
            types[name] = attribute.options.kind + types[name].removeprefix("dict")
        if attribute.index is not None:
            types[name] += f", {_labelled(schema, attribute.index)}"
    return types


def _labelled(schema: Schema, index: Index) -> Index:
    source = schema.attributes.get(index.source, Field())
    fields: list[OrderedField] = []
    for field in index.ordered:
        labels = schema.labels_along(index.source, field.path)
        fields.append(field._replace(path=FieldPath(labels, field.path.has_items)))
    return Index(source.label or index.source, tuple(fields), index.is_unique)
