"""The spellings and flag values of each version of Python give one schema."""

import enum
from typing import Annotated

import msgspec
import pytest

from mosaik import Since
from mosaik.collections.replica.elements import Keys
from mosaik.encoding.codec import Codec
from mosaik.encoding.schema import describe_schema, describe_shape, is_same_schema
from mosaik.encoding.stable_text import respelled, stable_repr
from mosaik.machines import Map
from mosaik.machines.schema.spec import contents_of, structure_of
from mosaik.primitives.ids import Digest
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.testing import MachineHarness
from tests.groups.upgrades.pythons.machines import Access, Chat, Mode, Post, Reaction


def test_spec_is_the_same_whichever_python_wrote_it():
    def spec(text, everything):
        members = {"A": {"value": "1"}, "B": {"value": "2"}, "ALL": {"value": everything}}
        schema = {
            "attributes": {"mark": {"type": [{"is": "literal", "of": "str", "value": text}]}},
            "classes": {
                "Access": {"kind": "flag", "members": members},
                "Reaction": {"kind": "enum", "members": {"IT": {"value": text}}},
            },
        }
        history = {"removed_members": {"Reaction": {"OLD": text}}}
        return MachineSpec(contents=msgspec.json.encode({"schema": schema, "history": history}))

    on_311 = spec("'é\\U0001fa77\\U0001faea'", "-1")
    on_314 = spec("'é\U0001fa77\\U0001faea'", "-1")
    on_315 = spec("'é\U0001fa77\U0001faea'", "3")
    assert contents_of(on_311) == contents_of(on_314) == contents_of(on_315)
    assert structure_of(on_311) == structure_of(on_315) != structure_of(spec("'é'", "3"))


@pytest.mark.slow
def test_every_character_is_spelled_as_on_python_314():
    """If a newer Python fails here, add the characters that it can print to `stable_text`."""
    text = "".join(map(chr, range(0x110000))) + "\\u00e9\\\U0001fa77"
    spelled = stable_repr(text)
    assert Digest.hash(spelled.encode()).short == "220aaeaebc"
    sample = text[256::97] + text[-8:]
    assert respelled(ascii(sample)) == stable_repr(sample)


def test_negative_flag_has_the_shape_and_the_key_of_its_masked_value():
    def holder(flag):
        fields = [("access", flag), ("later", Annotated[flag, Since(2)], flag.ALL)]
        return msgspec.defstruct("Holder", fields)

    masked = enum.IntFlag("Access", {"READ": 1, "WRITE": 2, "RUN": 4, "NOT_READ": 6, "ALL": 7})
    assert describe_shape(holder(Access)) == describe_shape(holder(masked))
    assert is_same_schema(*(describe_schema(holder(it), 2).items() for it in (Access, masked)))
    commands = (Map(str, it).command_type for it in (Access, masked))
    assert describe_schema(next(commands), 1) == describe_schema(next(commands), 1)
    keys = Keys(tuple[Access, Mode])
    assert keys.encode((Access.ALL, Mode.BOTH)) == msgspec.msgpack.encode([7, 3])
    assert keys.encode((Access(7), Mode.ONE)) == msgspec.msgpack.encode([7, 1])
    for stored in [7, 3], [-1, -1]:
        assert keys.decode(msgspec.msgpack.encode(stored)) == (Access.ALL, Mode.BOTH)


def test_negative_flag_and_its_masked_value_are_one_key():
    harness = MachineHarness(Chat)
    for key, access in enumerate([Access.ALL, Access(7)]):
        harness.execute(Chat.post(key, Post(Reaction.ACCENT, access, Mode.ONE)))
    assert harness.query(Chat.tallies(Access.ALL, Mode.ONE)) == [2, 2, 2, 4]


def test_negative_default_of_a_call_is_the_same_as_its_masked_value():
    def spec(everything, default):
        form = {"values": {"A": "1", "B": "2", "D": "8", "ALL": everything}, "is_flag": True}
        slots = {"access": {"enums": {"Access": ""}, "since": 2, "default": default}}
        schema = {
            "classes": {
                "Access": {"kind": "flag", "wire": [form]},
                "Grant": {"kind": "flag", "wire": [{"fields": slots}]},
            },
            "calls": {"grant": {"wire": slots}},
        }
        return contents_of(MachineSpec(contents=msgspec.json.encode({"schema": schema})))

    assert spec("-1", "ff") == spec("11", "0b") != spec("11", "03")


@pytest.mark.parametrize("base", [enum.Flag, enum.IntFlag])
def test_negative_value_of_a_flag_with_a_gap_is_read_as_its_member(base):
    """The members have the values that Python 3.15 gives to ``~A`` and ``~0``."""
    flag, unread = (base("Gap", {"A": 1, "B": 2, "D": 8, "NOT_A": 10, "ALL": 11}) for _ in range(2))
    decoded = Codec(list[flag]).decode(msgspec.msgpack.encode([-1, -2, 11, 3]))
    assert decoded == [flag.ALL, flag.NOT_A, flag.ALL, flag.A | flag.B]
    assert (~flag.A).value == (~unread.A).value
