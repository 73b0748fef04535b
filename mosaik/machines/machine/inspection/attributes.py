"""Turn the stored rows of a `Machine` back into its attributes, using only the schema that the log records.

See `Rows` for how attributes are stored. An attribute that still has its default value has no rows. The
`MachineSpec` in the log holds the rows of the defaults. A default that the spec lacks is `NoValue.DEFAULT`.
"""

from collections.abc import Callable, Iterable, Iterator
from copy import copy
from functools import cache, partial
from typing import Any, Final, Self

from mosaik.errors import CodecError, ConfigError
from mosaik.machines.machine.cells import CellCodec, find_header
from mosaik.machines.machine.evaluation.effects import decode_effects
from mosaik.machines.machine.inspection.masks import Mask, Masks
from mosaik.machines.machine.inspection.plain import entry_types, item_type
from mosaik.machines.machine.inspection.values import NoValue, StandIns
from mosaik.machines.machine.rows.collection import Cell, split_key
from mosaik.machines.machine.rows.store import Rows
from mosaik.machines.schema.model import Container, Type
from mosaik.machines.schema.spec import contents_of
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.protocol.operators.row_messages import Excerpt

#: A row's sort key, key and value.
type StoredRow = tuple[Any, Cell, Cell]


def unknown_attribute(name: object, known: Iterable[str]) -> ConfigError:
    """Return the error for an attribute that the machine lacks."""
    listed = ", ".join(sorted(known)) or "none"
    return ConfigError(f"the machine has no attribute {name!r:.100}; it has {listed}")


class Attributes:
    """Decodes a machine's stored rows according to one recorded schema (``spec``), and masks the secrets.

    The methods take an attribute's stored name, which may differ from its name in the code.
    """

    def __init__(self, rows: Rows, spec: MachineSpec) -> None:
        self.rows = rows
        recorded = contents_of(spec)
        self.classes: Final = StandIns(spec)
        self.masks: Final = Masks(recorded)
        self._masks_of_rows: Final = cache(self.masks.of_rows)
        self.label: Final = self.classes.attribute_label
        self._declared = {*self.classes.schema.attributes}
        if recorded.schema is None:
            self._declared = {*recorded.defaults.attributes}
        self._codec = CellCodec(self.classes)
        self._defaults: dict[str, Rows] = {}
        for name, encoded in recorded.defaults.attributes.items():
            self._defaults[name] = Rows()
            self._defaults[name].apply(decode_effects(encoded).changes)

    def with_rows(self, rows: Rows) -> Self:
        """Return a decoder of other rows under the same schema, which shares this one's caches."""
        other = copy(self)
        other.rows = rows
        return other

    def names(self) -> dict[str, str]:
        """Return a sorted mapping from each attribute's name in the code to the name it is stored under."""
        stored = filter(str.isidentifier, {*self._declared, *self.rows.heads})
        return dict(sorted((self.label(name), name) for name in stored))

    def stored_name(self, attribute: str) -> str:
        """Return the stored name of an attribute, given either of its names, or raise `ConfigError`."""
        names = self.names()
        if attribute not in (*names, *names.values()):
            raise unknown_attribute(attribute, names)
        return names.get(attribute, attribute)

    def rows_of(self, name: str) -> Rows:
        """Return the rows that hold an attribute: the state's rows, or else the rows of its default value."""
        return self.rows if name in self.rows.heads else self._defaults.get(name, self.rows)

    def whole(self, name: str) -> Any:
        """Return the value of an attribute that is stored as a single row.

        The result is `NoValue.ABSENT` for a container that has a row for each element, or an unknown
        attribute. It is `NoValue.DEFAULT` if the attribute has a default value that the log does not record.
        """
        rows = self.rows_of(name)
        if name in rows.collections:
            return NoValue.ABSENT
        if name in rows.heads:
            header_of, mask = partial(find_header, rows), self.masks.of_attribute(name)
            return self._decode(header_of, mask, rows.value(name))
        return NoValue.DEFAULT if name in self._declared else NoValue.ABSENT

    def elements(
        self, name: str, sort_keys: Iterable[Any] | None = None
    ) -> Iterator[tuple[Any, Cell, Cell]]:
        """Yield an id, the encoded key and the encoded value for each element of a container attribute.

        ``sort_keys`` limits the result to the rows that are stored under those keys. The id of an element
        stays the same when other elements change. The key of a deque's element is its position.
        """
        collection = self.rows_of(name).collections.get(name)
        if collection is None or sort_keys is None:
            return self.elements_among(name, None)
        named = ((it, *row) for it in sort_keys if (row := collection.get(it)))
        return self.elements_among(name, named)

    def elements_among(
        self, name: str, rows: Iterable[StoredRow] | None
    ) -> Iterator[tuple[Any, Cell, Cell]]:
        """Yield what `elements` does for some stored rows of an attribute, or with None for all."""
        collection = self.rows_of(name).collections.get(name)
        if collection is None or not collection.count:
            return
        if rows is None:
            rows = collection.after(None)
        first = collection.end(0)
        for sort_key, key, value in rows:
            if collection.is_indexed:
                identity, exact = split_key(key) if type(key) is bytes else (key, key)
                yield identity, exact, value
            else:
                yield sort_key, sort_key - first if type(sort_key) is int else key, value

    def row_types(self, name: str) -> tuple[Type, Type]:
        """Return the declared types of the keys and of the values of an attribute's rows, where known."""
        of = self.masks.type_of(name) if name in self.classes.schema.attributes else ()
        if name not in self.rows_of(name).collections:
            return (), of
        if any(types := entry_types(of)):
            return types
        is_set = any(isinstance(it, Container) and it.name.lower().endswith("set") for it in of)
        return (item_type(of), ("None",)) if is_set else (("int",), item_type(of))

    def decoders(self, name: str) -> tuple[Callable[[Cell], Any], Callable[[Cell], Any]]:
        """Return two functions that decode a container attribute's stored keys and values, hiding secrets."""
        decode = partial(self._decode, partial(find_header, self.rows_of(name)))
        mask_key, mask_value = self._masks_of_rows(name)
        return partial(decode, mask_key), partial(decode, mask_value)

    def _decode(self, header_of: Callable[[bytes], bytes], mask: Mask, cell: Cell) -> Any:
        try:
            return mask(self._codec.decode(cell, header_of) if type(cell) is bytes else cell)
        except (LookupError, TypeError, ValueError) as error:
            raise CodecError(
                f"a row cannot be read: {error}; use the members' version of mosaik"
            ) from error


def attributes_in(excerpt: Excerpt) -> Attributes:
    """Return the decoder of the rows that a member has sent."""
    rows = Rows()
    rows.apply(excerpt.rows)
    return Attributes(rows, excerpt.spec)
