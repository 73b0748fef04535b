"""`State`: the attributes of a `Machine` at one log index."""

from collections.abc import Iterator
from datetime import datetime
from typing import Any, Final

import msgspec

from mosaik.errors import ConfigError
from mosaik.state.attributes import Attributes, unknown_attribute
from mosaik.state.text import key_matcher
from mosaik.state.values import NoValue
from mosaik.storage.backup.point import Moment


class AttributeReport(msgspec.Struct, frozen=True):
    """The size of one attribute.

    Attributes:
        name: The attribute's name.
        type: The kind of its declared type, such as "dict" or "record". Empty if the log lacks it.
        rows: The number of rows that `State.rows` yields.
        size: The approximate bytes of its encoded keys and values. A default takes none.
    """

    name: str
    type: str
    rows: int
    size: int


class State:
    """The state of a `Machine` after one entry, from `StateReader.state` or `Operator.state`.

    It holds all rows in memory in their encoded form, as a member does, and never changes.

    Attributes:
        index: The index of that entry.
        time: Its log time.
        version: The machine version in force.
    """

    def __init__(self, attributes: Attributes, moment: Moment, version: int) -> None:
        self._attributes = attributes
        self.index: Final[int] = moment.index
        self.time: Final[datetime] = moment.time
        self.version: Final[int] = version

    def attributes(self) -> list[AttributeReport]:
        """Return the attributes with their sizes, sorted by name."""
        types = self._attributes.types
        return [
            AttributeReport(name, types.get(name, ""), self.count(name), self._size(name))
            for name in self._attributes.names()
        ]

    def count(self, attribute: str) -> int:
        """Return the number of an attribute's rows. It raises as `rows` does."""
        if (
            collection := self._attributes.rows_of(attribute).collections.get(attribute)
        ) is not None:
            return collection.count
        return len([*self.rows(attribute)])

    def rows(self, attribute: str, key: Any = ...) -> Iterator[tuple[Any, Any]]:
        """Return the key and the value of each row, in the attribute's order, decoding them one by one.

        The keys of a deque are its positions, and the values of a set are None. An attribute that is
        one row has the key None. A `Record` or an `EnumMember` stands for a class of the application.

        Args:
            attribute: The attribute's name.
            key: Search all rows for this key, which may also be the text that `mosaik state show` prints.

        Raises:
            ConfigError: The machine has no such attribute, or a key is given and the attribute is one row.
        """
        attributes = self._attributes
        if attribute not in attributes.names():
            raise unknown_attribute(attribute, attributes.names())
        if (value := attributes.whole(attribute)) is NoValue.ABSENT:
            return self._elements(attribute, key)
        if key is not ... and value is not NoValue.DEFAULT:
            raise ConfigError(
                f"{attribute} is stored as one row; leave out the key to see it whole"
            )
        return iter([(None, value)])

    def _elements(self, attribute: str, wanted: Any) -> Iterator[tuple[Any, Any]]:
        decode, matches = self._attributes.decoder(attribute), key_matcher(wanted)
        for _, cell, value in self._attributes.elements(attribute):
            if matches(key := decode(cell)):
                yield key, decode(value)

    def _size(self, name: str) -> int:
        rows = self._attributes.rows
        return rows.size_of(name)[1] if name in rows.heads else 0
