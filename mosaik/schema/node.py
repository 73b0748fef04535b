"""`Node`, the base class of the parts of a description."""

import msgspec


class Node(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A part of a description. What a reader does not know is an error, and is never skipped."""
