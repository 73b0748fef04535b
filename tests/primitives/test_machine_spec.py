"""The encoding of a `MachineSpec`."""

import pytest
from msgspec import msgpack

from mosaik.errors import CodecError
from mosaik.primitives.machine_spec import MachineSpec, machine_spec_codec


def test_record_has_its_protocol_and_contents_in_fields_of_their_own() -> None:
    spec = MachineSpec(2, b"s", (("put", "int"),), protocol=8, contents=b"{}")
    encoded = machine_spec_codec.encode(spec)
    assert msgpack.decode(encoded) == [2, b"s", [["put", "int"]], 8, b"{}"]
    assert machine_spec_codec.decode(encoded) == spec


@pytest.mark.parametrize("protocol", [[], -1, 1 << 16])
def test_record_without_a_valid_protocol_is_refused(protocol: object) -> None:
    with pytest.raises(CodecError):
        machine_spec_codec.decode(msgpack.encode([1, b"", [], protocol, b""]))
