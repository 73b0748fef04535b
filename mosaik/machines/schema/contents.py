"""`SpecContents`: the schema, defaults and history of a `Machine`, as its spec in the log holds them."""

from mosaik.machines.schema.history import History
from mosaik.machines.schema.model import Schema
from mosaik.machines.schema.node import Node


class EncodedDefaults(Node, frozen=True):
    """The encoded defaults of attributes, fields and arguments, as the log records them.

    Attributes:
        attributes: The effects that would store each, which a reader without the code can show.
        fields: An array of tokens for each, by the tag of its class and its name.
        arguments: As a call would have each, by its path in the schema of the calls.
    """

    attributes: dict[str, bytes] = {}
    fields: dict[str, dict[str, bytes]] = {}
    arguments: dict[str, bytes] = {}


class SpecContents(Node, frozen=True):
    """A `Machine`'s agreed schema, with the defaults and the history that its group has recorded.

    Attributes:
        schema: None if code of a later version wrote the spec, because that need not mark what it adds.
        revision: How often the schema has changed.
        marked: In place of a missing `schema`, the arguments that the version has by the marks of that code.
    """

    schema: Schema | None = None
    defaults: EncodedDefaults = EncodedDefaults()
    history: History = History()
    revision: int = 0
    marked: Schema | None = None

    @property
    def calls(self) -> Schema:
        """The schema of the arguments in force. If the spec has no `schema`, the writer's marks give them."""
        return self.schema or self.marked or Schema()
