"""`SpecContents`: all that a spec of the log says about a `Machine`."""

from mosaik.schema.history import History
from mosaik.schema.model import Schema
from mosaik.schema.node import Node


class EncodedDefaults(Node, frozen=True):
    """The values of what rows and calls leave out.

    Attributes:
        attributes: The effects that would store each, which a reader without the code can show.
        fields: An array of tokens for each, by the tag of its class and its name.
        arguments: As a call would have each, by its path in the schema of the calls.
    """

    attributes: dict[str, bytes] = {}
    fields: dict[str, dict[str, bytes]] = {}
    arguments: dict[str, bytes] = {}


class SpecContents(Node, frozen=True):
    """The schema on which the members have agreed, and what the group has added to it.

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
        """A description that has the arguments in force."""
        return self.schema or self.marked or Schema()
