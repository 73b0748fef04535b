"""`Defaults`: the values of the attributes and fields that are missing from the stored rows.

An attribute without rows has its default, and so has a field that a stored record lacks. If that were the
default in the code, an edit would change the state. So the log records it, and the code's default applies
only to new groups and to the values that commands create.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from mosaik.encoding.records import RecordField


class Defaults(NamedTuple):
    """The decoded defaults of one `MachineRecord`. Where it has none, the code's default applies.

    Attributes:
        fields: By class and name.
        unrecorded: The attributes whose defaults are too large for the record. They always have rows.
        lost: Those of them whose default is another in this code. Only mosaik 0.10 could remove their rows.
        former_names: Those of `Classes`. Rows need them just as they need the defaults.
    """

    attributes: Mapping[str, Any] = MappingProxyType({})
    fields: Mapping[tuple[Any, str], Any] = MappingProxyType({})
    unrecorded: frozenset[str] = frozenset()
    lost: frozenset[str] = frozenset()
    former_names: Mapping[Any, tuple[str, str]] = MappingProxyType({})

    def of_field(self, cls: Any, field: RecordField) -> Any:
        """Return a field's default, or raise `TypeError` if it has no fixed one."""
        key = cls, field.name
        return self.fields[key] if key in self.fields else field.fixed_default()


#: The defaults without a record.
OF_CODE: Final = Defaults()
