"""`Defaults`: the default values that the log records for a `Machine`'s attributes and their fields.

An attribute without rows has its default, and so has a field that a stored record lacks. If that were the
default in the code, an edit would change the state. So the log records it, and the code's default applies
only to new groups and to the values that commands create.
"""

from collections.abc import Container, Mapping, Set
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from mosaik.encoding.records import NEVER, RecordField
from mosaik.machines.schema.constant_defaults import constant_default
from mosaik.state_machine.protocol.schema_change import SchemaChange


class Defaults(NamedTuple):
    """The decoded default values of attributes and fields, as one `MachineSpec` in the log records them.

    A value that was never stored reads as its recorded default, so editing a default in the code does not
    change the existing state.

    Where the spec records no default, the default in the code applies.

    Attributes:
        fields: The defaults of fields, by class and field name.
        unfit: The keys of the defaults that this code's type does not allow. Such a default is still in
            `attributes` or `fields` if it could be decoded.
        contradicted: Maps the key of each pending default that this code's type does not allow to its usage
            flag, and to the refusal that applies once the flag is set. See `pending_defaults`.
    """

    attributes: Mapping[str, Any] = MappingProxyType({})
    fields: Mapping[tuple[Any, str], Any] = MappingProxyType({})
    unfit: Set[object] = frozenset()
    contradicted: Mapping[object, tuple[str, SchemaChange]] = MappingProxyType({})

    def refusals(self, flags: Container[str]) -> dict[object, SchemaChange]:
        """Return an error for each recorded default that the state relies on, but this code's type forbids.

        A command relies on a new attribute's or field's default by not storing the value. `flags` are the
        usage flags that such commands have set; see `evaluation.pending_defaults`.
        """
        return {key: refusal for key, (flag, refusal) in self.contradicted.items() if flag in flags}

    def without_unfit(self) -> Defaults:
        """Return a copy without the recorded defaults that this code's types do not allow.

        Only a migration may see those defaults.
        """
        return self._replace(
            attributes={name: it for name, it in self.attributes.items() if name not in self.unfit},
            fields={key: it for key, it in self.fields.items() if key not in self.unfit},
        )

    def of_field(self, cls: Any, field: RecordField) -> Any:
        """Return a field's default from the log, or else from the code.

        Raise `TypeError` if the field has no constant default, or if its recorded default is unusable in this
        code.
        """
        key = cls, field.name
        if key in self.fields:
            return self.fields[key]
        if key in self.unfit:
            raise TypeError(
                f"{cls.__name__}.{field.name} has its earlier default, which this code does not "
                "allow. Declare that again, until a command or migrate() has replaced such values"
            )
        # No value depends on the default of a retired field.
        return constant_default(field) if field.retired == NEVER else field.fixed_default()


#: No recorded defaults: every default is taken from the code.
OF_CODE: Final = Defaults()
