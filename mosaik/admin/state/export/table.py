"""`ExportTable`: arranges one attribute of a machine's state in columns, to export it in batches of rows."""

from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from mosaik.admin.state.export.columns import Column, Heading
from mosaik.encoding.tabular import COLLECTIONS, KEY_COLUMN
from mosaik.machines.machine.inspection.attributes import Attributes
from mosaik.machines.machine.inspection.plain import Plain, entry_types, item_type, json_text
from mosaik.machines.machine.inspection.values import NoValue, Record
from mosaik.machines.schema.model import ANY, Container, Type

_VALUE_COLUMN: Final = "value"
#: A batch takes no further row once it has this many rows, or stored bytes.
_BATCH_ROWS: Final = 2048
_BATCH_BYTES: Final = 4 << 20
#: Records with more fields among them, such as extra ones, become one column of JSON.
_MAX_FIELDS: Final = 1000

type _Rows = list[tuple[Any, Any]]


class ExportTable:
    """One attribute of a machine's state, arranged as a table for export.

    The table has a column for the keys, and a column for each field of the values. Values without fields
    share a single column. `headings` has the column names and types of the latest batch, and is final once
    all batches have been read.
    """

    def __init__(self, attributes: Attributes, name: str, plain: Plain) -> None:
        self._attributes = attributes
        self._name = name
        self._plain = plain
        declared = plain.schema.attributes.get(name)
        of = declared.type if declared else ()
        collection = attributes.rows_of(name).collections.get(name)
        #: The elements of an attribute that is stored as one row.
        self._elements: _Rows = []
        keys: Type | None
        values: Type | None
        if (whole := attributes.whole(name)) is NoValue.ABSENT:
            keys, values = _element_types(of)
        elif self._is_container(whole, of):
            keys, values = _element_types(of)
            self._elements = self._split(whole)
        else:
            keys, values = None, of
            self._elements = [(None, whole)]
        self.count: Final = len(self._elements) if collection is None else collection.count
        self._key = None if keys is None else Column(KEY_COLUMN, keys, plain)
        self._value = None if values is None else Column(_VALUE_COLUMN, values, plain)
        records = plain.records(values or ())
        self._record = records[0] if records and len(values or ()) == 1 else None
        #: Without a recorded type, the class of the first record stands in for it.
        self._class_name = ""
        self._has_fields = self._record is not None or (values == () and self.count > 0)
        self._fields: dict[str, Column] = {}
        self.headings: list[Heading] = []

    def batches(self) -> Iterator[list[list[Any]]]:
        """Yield the values of each column for some rows at a time. The last batch may have no rows."""
        for rows in self._row_batches():
            columns = self._value_columns([value for _, value in rows])
            if self._key is not None:
                columns.insert(0, (self._key, [key for key, _ in rows]))
            batch = [column.take(values) for column, values in columns]
            self.headings = [column.heading for column, _ in columns]
            yield batch

    def _row_batches(self) -> Iterator[_Rows]:
        elements = iter(self._elements)
        while rows := [*islice(elements, _BATCH_ROWS)]:
            yield rows
        decode_key, decode_value = self._attributes.decoders(self._name)
        size = 0
        for _, key, value in self._attributes.elements(self._name):
            rows.append((decode_key(key), decode_value(value)))
            size += len(value) if isinstance(value, bytes | str) else 0
            if len(rows) == _BATCH_ROWS or size >= _BATCH_BYTES:
                yield rows
                rows = []
                size = 0
        yield rows

    def _value_columns(self, values: list[Any]) -> list[tuple[Column, list[Any]]]:
        if self._has_fields:
            records = [fields for fields in map(self._fields_of, values) if fields is not None]
            self._add_fields(records)
            is_usable = 0 < len(self._fields) <= _MAX_FIELDS and KEY_COLUMN not in self._fields
            if is_usable and len(records) == len(values):
                columns = self._fields.items()
                return [(column, [it.get(name) for it in records]) for name, column in columns]
            self._has_fields = False
            if self._class_name:  # The column has not seen the records of earlier batches.
                self._value = Column(_VALUE_COLUMN, (ANY,), self._plain)
        return [] if self._value is None else [(self._value, values)]

    def _fields_of(self, value: Any) -> dict[str, Any] | None:
        if self._record is not None:
            return self._plain.fields(value, self._record)
        if not isinstance(value, Record):
            return None
        self._class_name = self._class_name or value.type_name
        return value.fields if value.type_name == self._class_name else None

    def _add_fields(self, records: list[dict[str, Any]]) -> None:
        declared = self._plain.field_types(self._record) if self._record else {}
        undeclared = (ANY,) if self._record else ()
        # The schema sorts the fields by name. A record has them in the order of its class.
        for fields in (*records, declared):
            for name in fields:
                if name not in self._fields:
                    self._fields[name] = Column(name, declared.get(name, undeclared), self._plain)

    @staticmethod
    def _is_container(value: object, of: Type) -> bool:
        is_declared = all(isinstance(each, Container) and each.name != "tuple" for each in of)
        return is_declared and len(of) <= 1 and isinstance(value, (dict, *COLLECTIONS))

    def _split(self, container: Any) -> _Rows:
        if issubclass(container.__class__, dict):
            return [*container.items()]
        if issubclass(container.__class__, set | frozenset):
            items = sorted(container, key=lambda each: json_text(self._plain.json(each, ())))
            return [(each, None) for each in items]
        return [*enumerate(container)]


def _element_types(of: Type) -> tuple[Type, Type | None]:
    """Return the types of a container's keys and values. A set has only keys."""
    if len(of) != 1 or not isinstance(of[0], Container) or not (items := item_type(of)):
        return entry_types(of)
    return (items, None) if of[0].name.lower().endswith("set") else (("int",), items)
