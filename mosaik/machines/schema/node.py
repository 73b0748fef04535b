"""`Node`, the base class of the structs of which a `Schema` consists."""

import msgspec


class Node(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """An immutable struct within a `Schema`. Decoding refuses an unknown field instead of skipping it."""
