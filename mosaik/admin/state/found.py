"""`FoundRows`: the result of a search of a `Machine`'s rows."""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from mosaik.machines.machine.inspection.attributes import Attributes, attributes_in
from mosaik.machines.machine.inspection.values import NoValue
from mosaik.protocol.operators.row_messages import Excerpt, RowPage
from mosaik.storage.backup.point import Moment


class FoundRows:
    """The rows that a search has found in the state at one log index. It keeps them encoded.

    Attributes:
        count: The number of matching rows, up to the limit.
        total: The number of all rows of the attribute.
        ids: The id of each matching row, as `Attributes.elements` has it, if the request has asked for ids.
    """

    def __init__(
        self,
        attributes: Attributes,
        attribute: str,
        pages: Sequence[RowPage],
        moment: Moment,
        version: int,
    ) -> None:
        self._attributes, self._name, self._pages = attributes, attribute, pages
        self.index, self.time, self.version = moment.index, moment.time, version
        self.count: Final = sum(each.count for each in pages)
        self.total: Final = pages[0].total
        self.ids: Final = [it for each in pages for it in each.ids]

    def rows(self) -> Iterator[tuple[Any, Any]]:
        """Yield the key and the value of each row as `State.rows` does, if the request has asked for rows."""
        name = self._attributes.stored_name(self._name)
        whole = self._attributes.whole(name)
        decode_key, decode_value = self._attributes.decoders(name)
        for page in self._pages:
            for key, value in page.rows:
                yield decode_key(key), decode_value(value) if whole is NoValue.ABSENT else whole


def found_in_excerpt(excerpt: Excerpt, attribute: str, pages: Sequence[RowPage]) -> FoundRows:
    """Return the rows that a member has found."""
    moment = Moment(excerpt.index, excerpt.time_ms)
    return FoundRows(attributes_in(excerpt), attribute, pages, moment, excerpt.spec.version)
