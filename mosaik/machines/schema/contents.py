"""`SpecContents`: what the log records about a `Machine`'s schema, its defaults and its earlier releases."""

from mosaik.machines.schema.history import History
from mosaik.machines.schema.model import Schema
from mosaik.machines.schema.node import Node


class EncodedDefaults(Node, frozen=True):
    """The encoded defaults of attributes, fields and arguments, as the log records them.

    Attributes:
        attributes: For each attribute, the changes to the stored state that would set it to its default. A
            tool can show them without the application's code.
        fields: For each field, its default in the encoding of the stored state, by the stored name of its
            class and the field's name.
        arguments: For each argument, its default as a call would encode it, by its path in the schema.
    """

    attributes: dict[str, bytes] = {}
    fields: dict[str, dict[str, bytes]] = {}
    arguments: dict[str, bytes] = {}


class SpecContents(Node, frozen=True):
    """A `Machine`'s agreed schema, with the defaults and the reserved names that its group has recorded.

    Attributes:
        schema: The schema. It is None if the record was written by code of a later machine version, because
            such code need not annotate what it adds, and so cannot tell the earlier schema.
        revision: How often the schema has changed.
        marked: If `schema` is None, the commands' arguments at this version. They are derived from the
            writer's `Since` annotations, which name the version that added an argument.
    """

    schema: Schema | None = None
    defaults: EncodedDefaults = EncodedDefaults()
    history: History = History()
    revision: int = 0
    marked: Schema | None = None

    @property
    def calls(self) -> Schema:
        """The schema that describes the commands' arguments: `schema`, or `marked` if `schema` is None."""
        return self.schema or self.marked or Schema()
