"""`Reliance`: the default values that the log must record before newer code sends commands to older code.

The sender leaves a new argument or field out of a command if it has its default, so that default must never
change afterwards. `mosaik.replica.apply.versions.defaults` explains how the group records the defaults.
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
    """A request to record in the log the default values of a sender's new fields and arguments.

    ``structure`` is the digest of the recorded schema that still lacks these defaults.
    """

    structure: bytes
    defaults: EncodedDefaults


relied_codec: Final[Codec[ReliedDefaults]] = PlainCodec(ReliedDefaults, limit=MAX_RELIED_BYTES)


class Reliance(NamedTuple):
    """The default values that the log must record before a sender may send some commands to older code.

    Attributes:
        commands: The names of the commands whose arguments or results have a field that the receiver lacks.
        encoded: The encoded `ReliedDefaults`.
        arguments: The defaults of the new arguments, by path. Only these values may be left out of a call.
        flags: The flags in the replicated state that mark the defaults as used, so that no later release
            replaces them. None if the group's recorded schema lacks one of the defaults.
        obstacle: Why the defaults cannot be recorded, and the remedy. The commands must then wait.
    """

    commands: frozenset[str] = frozenset()
    encoded: bytes = b""
    arguments: Mapping[str, bytes] = {}
    flags: frozenset[str] | None = None
    obstacle: str = ""

    def concerns(self, call: bytes) -> bool:
        """Return True if an encoded command, or a command in an encoded batch, is named in `commands`.

        Such a command may be sent only once the log has recorded the defaults.
        """
        if not self.commands:
            return False
        calls = calls_in(call) if call.startswith(PACK_PREFIX) else [call]
        return not self.commands.isdisjoint(map(name_in, calls))
