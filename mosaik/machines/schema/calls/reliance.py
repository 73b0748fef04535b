"""`Reliance`: the defaults on which a sender's commands rely if their receiver has older code.

`mosaik.replica.apply.versions.defaults` explains how the group records them.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.machines.schema.contents import EncodedDefaults
from mosaik.primitives.call_names import name_in
from mosaik.primitives.pack import PACK_PREFIX, calls_in

#: The most bytes of encoded `ReliedDefaults`.
MAX_RELIED_BYTES: Final = 256 << 10


class ReliedDefaults(NamedTuple):
    """The defaults of fields and arguments that are not in force under the spec with this ``structure``."""

    structure: bytes
    defaults: EncodedDefaults


relied_codec: Final[Codec[ReliedDefaults]] = PlainCodec(ReliedDefaults, limit=MAX_RELIED_BYTES)


class Reliance(NamedTuple):
    """What a sender must have recorded before it sends some commands to one receiver.

    Attributes:
        commands: The names of those whose arguments or results have a part that the receiver lacks.
        encoded: The `ReliedDefaults`.
        arguments: The defaults of arguments among them, by path. Only these values may be left out.
        flags: The usage flags that make the defaults last, or None if the spec in force lacks a default.
        obstacle: Why the defaults cannot be recorded, and the remedy. The commands must then be held.
    """

    commands: frozenset[str] = frozenset()
    encoded: bytes = b""
    arguments: Mapping[str, bytes] = {}
    flags: frozenset[str] | None = None
    obstacle: str = ""

    def concerns(self, call: bytes) -> bool:
        """Return True if an encoded command relies on the defaults."""
        if not self.commands:
            return False
        calls = calls_in(call) if call.startswith(PACK_PREFIX) else [call]
        return not self.commands.isdisjoint(map(name_in, calls))
