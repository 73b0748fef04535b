"""`SpecContents`: the schema, defaults and history of a `Machine`, as its spec in the log holds them."""

from mosaik.machines.schema.history import History
from mosaik.machines.schema.model import Schema
from mosaik.machines.schema.node import Node


class EncodedDefaults(Node, frozen=True):
    """The encoded defaults of attributes, fields and arguments, as the log records them.

    Attributes:
        attributes: For each attribute, the row changes that would store its default. A tool can
            show them without the application's code.
        fields: For each field, its default as an array of tokens, by the tag of its class and the
            field's name.
        arguments: For each argument, its default as a call would encode it, by its path in the
            schema.
    """

    attributes: dict[str, bytes] = {}
    fields: dict[str, dict[str, bytes]] = {}
    arguments: dict[str, bytes] = {}


class SpecContents(Node, frozen=True):
    """A `Machine`'s agreed schema, with the defaults and the history that its group has recorded.

    Attributes:
        schema: The schema. It is None if code of a later machine version wrote the spec, because
            such code need not annotate what it adds, and so cannot tell the earlier schema.
        revision: How often the schema has changed.
        marked: If `schema` is None, the commands' arguments at this version, as the writer's
            `Since` annotations give them.
    """

    schema: Schema | None = None
    defaults: EncodedDefaults = EncodedDefaults()
    history: History = History()
    revision: int = 0
    marked: Schema | None = None

    @property
    def calls(self) -> Schema:
        """The schema of the calls' arguments: `schema`, or `marked` if the spec has no `schema`."""
        return self.schema or self.marked or Schema()
